"""A supervisor refuses the directory of a running one, and waits for the children of a dead one."""

import os
from pathlib import Path

import pytest

from redraft.errors import DirectoryInUseError
from redraft.server.processes.supervisor_lock import supervisor_lock


def test_a_running_supervisor_is_named(tmp_path: Path) -> None:
    refused = pytest.raises(DirectoryInUseError, match=rf"\(pid {os.getpid()}\)")
    with supervisor_lock(tmp_path), refused, supervisor_lock(tmp_path):
        pass


@pytest.mark.parametrize("has_nodes", [False, True])
def test_a_failed_start_leaves_an_empty_directory_empty(tmp_path: Path, has_nodes: bool) -> None:
    if has_nodes:
        (tmp_path / "p1").mkdir()
    with pytest.raises(InterruptedError), supervisor_lock(tmp_path):
        raise InterruptedError
    assert len(list(tmp_path.iterdir())) == (3 if has_nodes else 0)


def test_a_start_waits_for_the_last_orphan(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with supervisor_lock(tmp_path) as lock:
        orphans = [os.dup(lock) for _ in range(3)]
    monkeypatch.setattr("time.sleep", lambda _: os.close(orphans.pop()) if orphans else None)
    with supervisor_lock(tmp_path):
        assert not orphans


def test_the_wait_for_a_stuck_orphan_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with supervisor_lock(tmp_path) as lock:
        orphan = os.dup(lock)
    monkeypatch.setattr("redraft.server.processes.supervisor_lock.WAIT_SECONDS", 0)
    with pytest.raises(DirectoryInUseError, match="have not shut down"), supervisor_lock(tmp_path):
        pass
    os.close(orphan)
