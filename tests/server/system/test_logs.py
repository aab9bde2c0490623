"""Log formats, queueing and rotation."""

from __future__ import annotations

import json
import logging
import queue
import threading
import time
from contextlib import closing
from pathlib import Path

import pytest

from redraft.config.settings import Settings
from redraft.server.system import logs
from redraft.server.system.logs import JsonFormatter


def test_a_fatal_error_has_the_highest_level_of_redis() -> None:
    record = logging.makeLogRecord({"levelno": logging.CRITICAL, "msg": "stopped"})
    assert json.loads(JsonFormatter().format(record))["level"] == "warning"


def test_a_full_queue_is_drained_on_exit(monkeypatch: pytest.MonkeyPatch) -> None:
    writing, may_write, lines = threading.Event(), threading.Event(), []

    class BlockedOutput(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            writing.set()
            may_write.wait(10)
            lines.append(record.msg)

    class ReleasingQueue(queue.Queue[object]):
        def put(self, item: object, block: bool = True, timeout: float | None = None) -> None:
            if block:
                may_write.set()
            super().put(item, block, timeout)

    monkeypatch.setattr(logs, "_target", lambda _: BlockedOutput())
    monkeypatch.setattr(logs, "QUEUE_RECORDS", 1)
    monkeypatch.setattr(queue, "Queue", ReleasingQueue)
    with logs.start_logging(Settings()):
        logging.getLogger("redraft").warning("first")
        assert writing.wait(10)
        logging.getLogger("redraft").warning("second")
    assert lines == ["first", "second"]


def rotated(directory: Path, times: list[int], **settings: object) -> dict[str, list[int]]:
    """Log one numbered line of 10 bytes at each time, and return each file's numbers."""
    with pytest.MonkeyPatch.context() as patch:
        start = time.time()
        with closing(logs._target(Settings(logfile=str(directory / "log"), **settings))) as handler:
            for number, seconds in enumerate(times):
                patch.setattr(time, "time", lambda now=start + seconds: now)
                handler.handle(logging.makeLogRecord({"msg": f"{number:09}"}))
    return {path.name: list(map(int, path.read_text().split())) for path in directory.iterdir()}


def test_size_and_interval_both_rotate(tmp_path: Path) -> None:
    files = rotated(tmp_path, [100, 100, 100, 5000], log_rotate_size="25", log_rotate_interval=3600)
    assert sorted(files.values()) == [[0, 1], [2], [3]]


@pytest.mark.parametrize(("keep", "first"), [(0, 0), (2, 12)])
@pytest.mark.parametrize(("size", "interval", "step"), [("15", 0, 0), ("5", 3600, 0), ("0", 3600, 5000)])
def test_the_newest_files_are_kept_or_all(
    tmp_path: Path, size: str, interval: int, step: int, keep: int, first: int
) -> None:
    (tmp_path / "log.other").write_text("99")
    times = [100 + step * number for number in range(15)]
    files = rotated(tmp_path, times, log_rotate_size=size, log_rotate_interval=interval, log_rotate_keep=keep)
    assert files.pop("log.other") == [99]
    assert sorted(files.values()) == [[number] for number in range(first, 15)]


@pytest.mark.parametrize("keep", [0, 5])
def test_files_rotated_only_by_size_are_numbered_from_the_newest(tmp_path: Path, keep: int) -> None:
    files = rotated(tmp_path, [0, 0, 0], log_rotate_size="15", log_rotate_keep=keep)
    assert files == {"log": [2], "log.1": [1], "log.2": [0]}
