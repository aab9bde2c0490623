"""Asynchronous logging through a queue, so that no tick waits for the terminal or the disk.

Redis's levels (debug, verbose, notice, warning) map onto those of `logging`. Output is in Redis's line format or JSON.
The queue is bounded: if the output blocks, lines are dropped, and their count is logged once it recovers.
"""

from __future__ import annotations

import json
import logging
import logging.handlers
import os
import queue
import re
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count

from redraft.config.settings import Settings
from redraft.errors import UserError
from redraft.server.system.log_privacy import UserDataFilter

QUEUE_RECORDS = 10_000
RETRY_SECONDS = 60
"""Interval between reports of failed log writes, and between retries of a failed rotation."""
VERBOSE = 15
"""Between debug (10) and notice (20, the standard library's INFO)."""
LEVELS = {
    "debug": logging.DEBUG,
    "verbose": VERBOSE,
    "notice": logging.INFO,
    "warning": logging.WARNING,
    "nothing": logging.CRITICAL,
}
_MARKS = {logging.DEBUG: ".", VERBOSE: "-", logging.INFO: "*", logging.WARNING: "#"}
_NAMES = {number: name for name, number in LEVELS.items() if name != "nothing"}


class HumanFormatter(logging.Formatter):
    """`pid:M day month year time mark message`, as Redis writes it."""

    def format(self, record: logging.LogRecord) -> str:
        when = time.strftime("%d %b %Y %H:%M:%S", time.localtime(record.created))
        text = record.getMessage()
        if record.exc_info:
            text += "\n" + self.formatException(record.exc_info)
        mark = _MARKS.get(record.levelno, "#")
        return f"{record.process}:M {when}.{int(record.msecs):03d} {mark} {text}"


class JsonFormatter(logging.Formatter):
    """Formats each record as one line of JSON."""

    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "time": round(record.created, 3),
            "level": _NAMES.get(record.levelno, "warning"),
            "logger": record.name,
            "pid": record.process,
            "message": record.getMessage(),
        }
        if record.exc_info:
            fields["traceback"] = self.formatException(record.exc_info)
        return json.dumps(fields, ensure_ascii=False)


class DroppingQueueHandler(logging.handlers.QueueHandler):
    """Enqueues records without blocking, and counts those dropped because the queue is full."""

    def __init__(self, records: queue.Queue[logging.LogRecord]) -> None:
        super().__init__(records)
        self._records = records
        self.dropped = 0

    def prepare(self, record: logging.LogRecord) -> logging.LogRecord:
        """Only fill the arguments into the message: the record stays in this process, and the listener formats it."""
        record.msg = record.getMessage()
        record.args = None
        return record

    def enqueue(self, record: logging.LogRecord) -> None:
        try:
            self.queue.put_nowait(record)
        except queue.Full:
            self.dropped += 1
            return
        if self.dropped and self._records.qsize() < QUEUE_RECORDS // 2:
            dropped, self.dropped = self.dropped, 0
            logging.getLogger("redraft.logs").warning(
                "%d log lines were dropped because the log output was too slow", dropped
            )


class _DrainingListener(logging.handlers.QueueListener):
    """Waits for room in a full queue when it stops."""

    def enqueue_sentinel(self) -> None:
        assert isinstance(self.queue, queue.Queue)
        self.queue.put(None)


class _TolerantHandler(logging.Handler):
    """A handler that survives write errors and reports them, rate-limited, on standard error."""

    _next_report_at = 0.0

    def handleError(self, record: logging.LogRecord) -> None:
        now = time.monotonic()
        if now >= self._next_report_at:
            self._next_report_at = now + RETRY_SECONDS
            with suppress(OSError, ValueError):
                print(f"redraft: the log cannot be written: {sys.exception()}", file=sys.stderr)


class _Rotating(_TolerantHandler, logging.handlers.BaseRotatingHandler):
    """A rotating handler. If rotation fails, it keeps the current file and retries later, so no lines are lost."""

    _next_rotation_at = 0.0

    def shouldRollover(self, record: logging.LogRecord) -> int:
        if time.monotonic() < self._next_rotation_at:
            if self.stream is None:
                self.stream = self._open()
            return False
        return self._is_due(record)

    def _is_due(self, record: logging.LogRecord) -> bool:
        return bool(super().shouldRollover(record))  # type: ignore[misc]

    def doRollover(self) -> None:
        try:
            super().doRollover()  # type: ignore[misc]
        except OSError as error:
            self._next_rotation_at = time.monotonic() + RETRY_SECONDS
            if self.stream is None:
                self.stream = self._open()
            logging.getLogger("redraft.logs").warning("could not rotate the log file: %s", error)


class _StreamHandler(_TolerantHandler, logging.StreamHandler):  # type: ignore[type-arg]
    """Logs to standard output."""


class _SizedFiles(_Rotating, logging.handlers.RotatingFileHandler):
    """Rotates the log file by size. Old files are numbered from the newest."""

    def __init__(self, path: str, max_bytes: int, keep: int) -> None:
        super().__init__(path, maxBytes=max_bytes, backupCount=keep, encoding="utf-8")
        self._keeps_all = not keep

    def doRollover(self) -> None:
        if self._keeps_all:
            self.backupCount = next(n for n in count(1) if not os.path.exists(f"{self.baseFilename}.{n}"))
        super().doRollover()


class _TimedFiles(_Rotating, logging.handlers.TimedRotatingFileHandler):
    """Rotates the log file by age or size. Old files are named by their start, and numbered within one second."""

    def __init__(self, path: str, seconds: int, max_bytes: int, keep: int) -> None:
        super().__init__(path, when="S", interval=seconds, backupCount=keep, encoding="utf-8")
        self._max_bytes = max_bytes

    def _is_due(self, record: logging.LogRecord) -> bool:
        if self._max_bytes and self.stream is not None and os.path.isfile(self.baseFilename):
            size = os.fstat(self.stream.fileno()).st_size
            if size and size + len(self.format(record)) >= self._max_bytes:
                return True
        return super()._is_due(record)

    def rotation_filename(self, default_name: str) -> str:
        taken = [number for start, number, _ in self._old_files() if default_name.endswith(start)]
        return f"{default_name}.{taken[-1] + 1}" if taken else default_name

    def getFilesToDelete(self) -> list[str]:
        return [path for _, _, path in self._old_files()[: -self.backupCount]]

    def _old_files(self) -> list[tuple[str, int, str]]:
        """The start, number and path of each rotated file, oldest first. It may have been compressed since."""
        directory, name = os.path.split(self.baseFilename)
        pattern = re.compile(re.escape(name) + r"\.(\d{4}-\d\d-\d\d_\d\d-\d\d-\d\d)(?:\.(\d+))?(?:\.\w+)*")
        found = filter(None, map(pattern.fullmatch, os.listdir(directory)))
        return sorted((each[1], int(each[2] or 0), os.path.join(directory, each[0])) for each in found)


@contextmanager
def start_logging(settings: Settings) -> Iterator[None]:
    """Configure logging for the duration of the block, and drain the queue on exit. Raises UserError."""
    target = _target(settings)
    target.setFormatter(JsonFormatter() if settings.log_format == "json" else HumanFormatter())
    records: queue.Queue[logging.LogRecord] = queue.Queue(QUEUE_RECORDS)
    handler = DroppingQueueHandler(records)
    handler.addFilter(UserDataFilter(settings))
    listener = _DrainingListener(records, target)
    root = logging.getLogger("redraft")
    before = root.propagate, root.level
    root.propagate = False
    root.setLevel(LEVELS[settings.loglevel])
    root.addHandler(handler)
    settings.on_change("loglevel", lambda: root.setLevel(LEVELS[settings.loglevel]))
    listener.start()
    try:
        yield
    finally:
        root.removeHandler(handler)
        root.propagate = before[0]
        root.setLevel(before[1])
        listener.stop()
        target.close()


def _target(settings: Settings) -> logging.Handler:
    path = settings.logfile
    if not path:
        return _StreamHandler(sys.stdout)
    try:
        if os.path.dirname(path):
            os.makedirs(os.path.dirname(path), exist_ok=True)
        if settings.log_rotate_interval:
            return _TimedFiles(path, settings.log_rotate_interval, settings.log_rotate_size, settings.log_rotate_keep)
        return _SizedFiles(path, settings.log_rotate_size, settings.log_rotate_keep)
    except OSError as error:
        raise UserError(f"the log file {path} cannot be written: {error.strerror}") from error
