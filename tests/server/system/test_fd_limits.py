"""With a low file descriptor limit, the server reserves what it needs and tolerates exhaustion."""

from __future__ import annotations

import errno
import logging
import os
import resource
from pathlib import Path
from typing import Any

import pytest

from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.node.replica.flush.flush_queue import MAX_FLUSHES
from redraft.server.process_info import SystemProcess
from redraft.server.system import fd_limits
from redraft.server.system.fd_limits import apply_fd_limits
from redraft.server.system.logs import start_logging
from redraft.server.web import connections
from redraft.storage.open_images import FILES_PER_IMAGE, MAX_OPEN, OpenImages
from redraft.storage.rocks import max_open_files
from redraft.storage.sizes import bytes_of_files


class Limit:
    """A fake file descriptor limit."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, soft: int, hard: int) -> None:
        self.soft, self.hard = soft, hard
        monkeypatch.setattr(resource, "getrlimit", lambda which: (self.soft, self.hard))
        monkeypatch.setattr(resource, "setrlimit", self._set)

    def _set(self, which: int, limits: tuple[int, int]) -> None:
        assert which == resource.RLIMIT_NOFILE
        if self.hard != resource.RLIM_INFINITY and limits[0] > self.hard:
            raise ValueError("not allowed to raise maximum limit")
        self.soft = limits[0]


def files_of_databases(limit: Limit) -> int:
    return fd_limits.DATABASES * max_open_files(limit.soft)


@pytest.mark.parametrize("hard", [resource.RLIM_INFINITY, 1 << 20])
def test_the_soft_limit_is_raised_to_what_the_clients_need(monkeypatch: pytest.MonkeyPatch, hard: int) -> None:
    limit, settings = Limit(monkeypatch, 1024, hard), Settings()
    apply_fd_limits(settings, OpenImages())
    assert settings.maxclients == 10_000
    assert limit.soft >= 10_000 + fd_limits.RESERVED + files_of_databases(limit)


@pytest.mark.parametrize("limit", [64, 256, 1024, 4096])
def test_maxclients_is_lowered_and_logged_if_the_limit_cannot_be_raised(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, limit: int
) -> None:
    made, settings = Limit(monkeypatch, limit, limit), Settings()
    apply_fd_limits(settings, OpenImages())
    (line,) = [record.getMessage() for record in caplog.records]
    assert line == (
        f"the limit of {limit} file descriptors (ulimit -n) allows only {settings.maxclients} clients:"
        " maxclients is lowered from 10000"
    )
    left = limit - settings.maxclients
    assert left >= min(limit * 3 // 4, fd_limits.RESERVED + files_of_databases(made))
    assert settings.maxclients >= limit // 4


def test_an_http_port_has_descriptors_of_its_own() -> None:
    assert fd_limits.HTTP_CLIENTS + 2 * connections.MAX_CONCURRENT < fd_limits.HTTP


@pytest.mark.parametrize(("limit", "expected"), [(64, 4), (128, 8), (256, 16), (400, 44), (512, 100), (4096, 100)])
def test_http_clients_cannot_exhaust_a_low_limit(monkeypatch: pytest.MonkeyPatch, limit: int, expected: int) -> None:
    made, settings = Limit(monkeypatch, limit, limit), Settings(http_port=0)
    apply_fd_limits(settings, OpenImages())
    assert fd_limits.max_http_clients(settings) == expected
    left = limit - settings.maxclients - expected - 2 * min(expected, connections.MAX_CONCURRENT)
    assert left >= min(limit // 2, fd_limits.RESERVED + files_of_databases(made))


def test_maxclients_cannot_exceed_the_descriptor_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    limit, settings = Limit(monkeypatch, 1024, 4096), Settings(maxclients=100)
    apply_fd_limits(settings, OpenImages())
    settings.set_many([(b"maxclients", b"1000")])
    assert limit.soft > 1000
    fits = 4096 - fd_limits.RESERVED - fd_limits.DATABASES * max_open_files(4096)
    with pytest.raises(CommandError) as refused:
        settings.set_many([(b"maxclients", b"10000")])
    assert refused.value.text == (
        "ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is not able to"
        f" handle the specified number of clients, try with {fits}"
    )
    assert settings.maxclients == 1000


@pytest.mark.parametrize("hard", [1024, 4096, 12_000, 1 << 20])
def test_open_images_use_only_descriptors_not_needed_for_clients(monkeypatch: pytest.MonkeyPatch, hard: int) -> None:
    limit, settings, images = Limit(monkeypatch, 1024, hard), Settings(), OpenImages()
    apply_fd_limits(settings, images)
    others = settings.maxclients + fd_limits.RESERVED + max_open_files(limit.soft)
    assert others + images.max_open * FILES_PER_IMAGE <= limit.soft
    assert images.max_open == MAX_OPEN if hard == 1 << 20 else MAX_FLUSHES < images.max_open < MAX_OPEN


def test_fewer_clients_leave_room_for_more_images(monkeypatch: pytest.MonkeyPatch) -> None:
    settings, images = Settings(), OpenImages()
    Limit(monkeypatch, 4096, 4096)
    apply_fd_limits(settings, images)
    few = images.max_open
    settings.set_many([(b"maxclients", b"%d" % (settings.maxclients - 50 * FILES_PER_IMAGE))])
    assert images.max_open == few + 50


def test_reading_memory_usage_needs_no_new_descriptor(monkeypatch: pytest.MonkeyPatch) -> None:
    none: Any = None
    process = SystemProcess(Settings(), [], none, none, 0)

    def fail(*_: object) -> int:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(os, "open", fail)
    before = process.rss_bytes()
    assert before > 0
    monkeypatch.setattr(os, "pread", fail)
    assert process.rss_bytes() == before


def test_measuring_deleted_files_does_not_crash(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("a", "b"):
        (tmp_path / name).write_bytes(b"12345")
    assert bytes_of_files(tmp_path) == 10
    assert bytes_of_files(tmp_path / "nothing") == 0
    found = list(tmp_path.iterdir())
    monkeypatch.setattr(Path, "iterdir", lambda self: iter(found))
    found[0].unlink()
    assert bytes_of_files(tmp_path) == 5


def test_logging_continues_in_the_current_file_if_rotation_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EACCES, "Permission denied")

    path = tmp_path / "log"
    monkeypatch.setattr(os, "rename", fail)
    log = logging.getLogger("redraft.test")
    with start_logging(Settings(logfile=str(path), log_rotate_size="100")):
        for number in range(10):
            log.warning("line %d, long enough for several files", number)
    lines = path.read_text().splitlines()
    assert [line for line in lines if "long enough" in line] == [
        line for line in lines if "could not rotate" not in line
    ]
    assert sum("long enough" in line for line in lines) >= 9
    assert sum("could not rotate the log file" in line for line in lines) <= 1
    assert logging.getLogger("redraft").propagate, "what is logged afterwards goes where it went before"
