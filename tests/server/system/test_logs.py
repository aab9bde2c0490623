"""Log formats."""

from __future__ import annotations

import json
import logging
import queue
import threading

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
