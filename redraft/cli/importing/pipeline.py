"""A pipelined connection to the target that resends unanswered commands after a reconnect.

Commands are sent in *batches*. A batch is retained exactly until all its replies have arrived, and unanswered batches
are resent in order, so no command is lost. A batch must therefore be idempotent, even if other batches of its pipeline
ran in between. Keys that it creates by appending are deleted before it is resent.
"""

from __future__ import annotations

import ssl
import time
from collections import deque
from collections.abc import Callable
from socket import socket
from typing import Protocol

from redraft.errors import EXIT_REFUSED, EXIT_UNREACHABLE, UserError
from redraft.resp.client import NOTHING, BadReplyError, ErrorReply, ReplyReader
from redraft.shard.entry import pack

BATCH_BYTES = 32 * 1024
WINDOW_BYTES = 512 * 1024
"""A pipeline is full while more than this many bytes of commands are unanswered."""
READ_BYTES = 1 << 16
RETRYABLE_ERRORS = ("MOVED", "ASK", "CLUSTERDOWN", "UNKNOWN", "LOADING", "TRYAGAIN", "MASTERDOWN", "BUSY ")
"""Retryable error codes: the node cannot execute the command now, or the outcome is unknown."""

FATAL_ERRORS = ("OOM", "NOPERM", "NOAUTH", "READONLY", "MISCONF", "NOREPLICAS")
"""Fatal error codes, which all further commands would also get."""


def is_transient(error: UserError) -> bool:
    """Whether an error is transient: a connection failure or a retryable error reply."""
    return error.exit_code == EXIT_UNREACHABLE or str(error).startswith(RETRYABLE_ERRORS)


class BrokenPipelineError(Exception):
    """The connection must be reopened; the message gives the reason."""


class ImportBatch:
    """Commands that are executed consecutively in one database."""

    __slots__ = ("answered", "created_keys", "data", "database", "errors", "keys", "names", "nil_replies", "size")

    def __init__(self, database: int) -> None:
        self.database = database
        self.data: list[bytes] = []
        self.names: list[bytes] = []
        """The key of each command, in reply order."""
        self.keys = 0
        """How many keys are completely written once the batch is answered."""
        self.created_keys: list[bytes] = []
        """Keys that the batch creates by appending; they are deleted before it is sent again."""
        self.size = 0
        self.answered = 0
        self.nil_replies = 0
        """How many replies were nil: SET NX found its key, and kept it."""
        self.errors: list[tuple[bytes, str]] = []


class Listener(Protocol):
    """Is notified when a pipeline's batches complete."""

    def on_done(self, batch: ImportBatch) -> None:
        """Handle a batch whose replies have all arrived. May raise to abort the import."""


class Pipeline:
    """A non-blocking connection and its pending batches."""

    def __init__(self, connect: Callable[[], socket], listener: Listener) -> None:
        self._connect = connect
        self._listener = listener
        self._open: dict[tuple[int, bytes], ImportBatch] = {}
        """The batches that are still being filled, by database and kind of command: a node executes a run of one
        command in half the time."""
        self._unanswered: deque[ImportBatch] = deque()
        self._unanswered_bytes = 0
        self._outgoing = bytearray()
        self._expected: deque[ImportBatch | None] = deque()
        """The batch of each expected reply; None for the pipeline's own SELECT and DEL."""
        self._selected = 0
        self.socket: socket | None = None
        self.disconnects = 0
        self.heard_at = 0.0
        """When data last arrived, or a command was sent on an idle connection."""
        self.advanced_at = time.monotonic()
        """When a batch last completed, or was queued on an idle pipeline."""

    def add(
        self,
        database: int,
        name: bytes,
        *commands: tuple[bytes, ...],
        kind: bytes = b"",
        keys: int = 1,
        creates_key: bool = False,
    ) -> None:
        """Add commands for the key `name` to one batch. Order is preserved within a `kind`. Set `creates_key` if the
        commands create the key."""
        batch_key = database, kind
        batch = self._open.get(batch_key)
        if batch is None:
            batch = self._open[batch_key] = ImportBatch(database)
        data = b"".join(map(pack, commands))
        batch.data.append(data)
        batch.names += [name] * len(commands)
        batch.keys += keys
        batch.size += len(data)
        if creates_key:
            batch.created_keys.append(name)
        if batch.size >= BATCH_BYTES:
            self._close(batch_key)

    def close_batches(self) -> None:
        """Close all open batches, so that they are sent."""
        for batch_key in list(self._open):
            self._close(batch_key)

    def _close(self, batch_key: tuple[int, bytes]) -> None:
        batch = self._open.pop(batch_key)
        if self.is_idle:
            self.advanced_at = time.monotonic()
        self._unanswered.append(batch)
        self._unanswered_bytes += batch.size
        if self.socket is not None:
            self._put(batch)

    def _put(self, batch: ImportBatch, *, again: bool = False) -> None:
        if not self._expected:
            self.heard_at = time.monotonic()
        if batch.database != self._selected:
            self._outgoing += pack((b"SELECT", b"%d" % batch.database))
            self._expected.append(None)
            self._selected = batch.database
        for name in batch.created_keys if again else ():
            self._outgoing += pack((b"DEL", name))
            self._expected.append(None)
        self._outgoing += b"".join(batch.data)
        self._expected.extend([batch] * len(batch.names))

    @property
    def is_full(self) -> bool:
        """Whether the caller must wait before it adds more commands."""
        return self._unanswered_bytes > WINDOW_BYTES

    @property
    def is_idle(self) -> bool:
        """Whether no batch is awaiting replies."""
        return not self._unanswered

    @property
    def wants_to_write(self) -> bool:
        """Whether the output buffer has data."""
        return bool(self._outgoing)

    def open(self) -> None:
        """Connect, and resend the unanswered batches. Raises OSError, UserError."""
        self.socket = self._connect()
        self.socket.setblocking(False)
        self._reader = ReplyReader()
        self._outgoing.clear()
        self._expected.clear()
        self._selected = 0
        for batch in self._unanswered:
            batch.answered = batch.nil_replies = 0
            batch.errors.clear()
            self._put(batch, again=True)

    def disconnect(self) -> None:
        """Close the connection, keeping the unanswered batches."""
        if self.socket is not None:
            self.socket.close()
            self.socket = None
            self.disconnects += 1

    def write(self) -> None:
        """Send as much as possible without blocking. Raises BrokenPipelineError."""
        assert self.socket is not None
        try:
            while self._outgoing:
                del self._outgoing[: self.socket.send(memoryview(self._outgoing)[:READ_BYTES])]
        except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
            return
        except OSError as error:
            raise BrokenPipelineError(error.strerror or str(error)) from error

    def read(self) -> None:
        """Process the available replies. Raises BrokenPipelineError."""
        assert self.socket is not None
        while True:
            try:
                data = self.socket.recv(READ_BYTES)
            except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
                return
            except OSError as error:
                raise BrokenPipelineError(error.strerror or str(error)) from error
            if not data:
                raise BrokenPipelineError("the node has closed the connection")
            self.heard_at = time.monotonic()
            self._reader.feed(data)
            self._take_replies()

    def _take_replies(self) -> None:
        try:
            while (reply := self._reader.next()) is not NOTHING:
                batch = self._expected.popleft()
                if isinstance(reply, ErrorReply):
                    text = str(reply)
                    if text.startswith(RETRYABLE_ERRORS):
                        raise BrokenPipelineError(text)
                    if batch is None:
                        raise UserError(f"the target rejected a command: {text}", exit_code=EXIT_REFUSED)
                    batch.errors.append((batch.names[batch.answered], text))
                elif reply is None and batch is not None:
                    batch.nil_replies += 1
                if batch is None:
                    continue
                batch.answered += 1
                if batch.answered == len(batch.names):
                    self._unanswered.popleft()
                    self._unanswered_bytes -= batch.size
                    self.advanced_at = self.heard_at
                    self._listener.on_done(batch)
        except (BadReplyError, IndexError) as error:
            raise BrokenPipelineError(f"invalid reply: {error}") from error
