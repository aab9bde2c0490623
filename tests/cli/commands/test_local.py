"""The plan of `redraft local` and `--processes`, which every start rewrites."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from redraft.cli.commands import local
from redraft.cli.commands.local import make_plan


def test_a_plan_is_durable_before_it_gets_its_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, synced = tmp_path / "processes.json", list[tuple[int, bool]]()
    monkeypatch.setattr(os, "fsync", lambda file: synced.append((os.fstat(file).st_ino, path.exists())))
    make_plan(path, 2, 0, lambda _: None)
    assert synced == [(path.stat().st_ino, False), (tmp_path.stat().st_ino, True)]
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_restart_keeps_the_gateway_until_it_is_dropped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    started = []

    def record(children, *_, **__):
        started.append([each.address for each in children])
        return SimpleNamespace(run=int)

    monkeypatch.setattr(local, "LocalCluster", record)
    for words in ("--port 0 --gateway 0", "", "--no-gateway", ""):
        local.run(["--dir", str(tmp_path), *words.split()])
    assert started[0] == started[1]
    assert [*map(len, started)] == [4, 4, 3, 3]
