"""Log formats."""

from __future__ import annotations

import json
import logging

from redraft.server.system.logs import JsonFormatter


def test_a_fatal_error_has_the_highest_level_of_redis() -> None:
    record = logging.makeLogRecord({"levelno": logging.CRITICAL, "msg": "stopped"})
    assert json.loads(JsonFormatter().format(record))["level"] == "warning"
