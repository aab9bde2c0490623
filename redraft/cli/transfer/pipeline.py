"""A connection over which many commands go at once, and which is made anew when it breaks.

Commands are sent in *batches*. A batch is kept until all its replies have come, and sent again, in their order, over
the next connection: so a batch must do the same when it is executed twice, with others of its lane in between; keys
that it makes are deleted before the second time. Nothing that is sent is ever left out, and nothing is held that was
answered.
"""

from __future__ import annotations

import ssl
import time
from collections import deque
from collections.abc import Callable
from socket import socket
from typing import Protocol

from redraft.cli.common.client import NO_ANSWER
from redraft.errors import UserError
from redraft.resp.client import NOTHING, BadReplyError, ErrorReply, ReplyReader
from redraft.shard.entry import pack

BATCH_BYTES = 32 * 1024
WINDOW_BYTES = 512 * 1024
"""A lane is full while more than this many bytes of commands are unanswered."""
READ_BYTES = 1 << 16
AGAIN = ("MOVED", "ASK", "CLUSTERDOWN", "UNKNOWN", "LOADING", "TRYAGAIN", "MASTERDOWN", "BUSY ")
"""The error codes of a node that cannot execute a command now, or does not know whether it has."""

HOPELESS = ("OOM", "NOPERM", "NOAUTH", "READONLY", "MISCONF")
"""The codes of errors that all further commands would get, too."""


def is_passing(error: UserError) -> bool:
    """Whether trying again may help: the node did not answer, or cannot do it just now."""
    return error.exit_code == NO_ANSWER or str(error).removeprefix("redraft: ").startswith(AGAIN)


class BrokenLaneError(Exception):
    """The connection is of no use any more; the text says why."""


class Batch:
    """Commands that are executed one behind the other, in one database."""

    __slots__ = ("answered", "data", "database", "errors", "keys", "made", "names", "nothing", "size")

    def __init__(self, database: int) -> None:
        self.database = database
        self.data: list[bytes] = []
        self.names: list[bytes] = []
        """For each reply that will come, the key that it is about."""
        self.keys = 0
        """How many keys are completely written once the batch is answered."""
        self.made: list[bytes] = []
        """Keys that the batch creates by appending; they are deleted before it is sent again."""
        self.size = 0
        self.answered = 0
        self.nothing = 0
        """How many replies were nil: SET NX found its key, and kept it."""
        self.errors: list[tuple[bytes, str]] = []


class Listener(Protocol):
    """Is notified when a lane's batches have been answered."""

    def on_done(self, batch: Batch) -> None:
        """All of a batch is answered. May raise to end the import."""


class Lane:
    """One connection, and what was given to it."""

    def __init__(self, connect: Callable[[], socket], listener: Listener) -> None:
        self._connect = connect
        self._listener = listener
        self._open: dict[tuple[int, bytes], Batch] = {}
        """The batches that are still being filled, by database and kind of command: a node executes a run of one
        command in half the time."""
        self._unanswered: deque[Batch] = deque()
        self._unanswered_bytes = 0
        self._outgoing = bytearray()
        self._expected: deque[Batch | None] = deque()
        """For each reply that will come over this connection, its batch; None for the lane's own SELECT and DEL."""
        self._selected = 0
        self.socket: socket | None = None
        self.heard_at = 0.0
        """When something came last, or something was sent while nothing was awaited."""
        self.advanced_at = time.monotonic()
        """When a batch was answered last, or one was given while none was unanswered."""

    def add(
        self,
        database: int,
        name: bytes,
        *commands: tuple[bytes, ...],
        kind: bytes = b"",
        keys: int = 1,
        makes: bool = False,
    ) -> None:
        """Add commands about the key `name`; they stay in one batch. Those of one kind keep their order; `makes` says
        that the key is not there before."""
        place = database, kind
        batch = self._open.get(place)
        if batch is None:
            batch = self._open[place] = Batch(database)
        data = b"".join(map(pack, commands))
        batch.data.append(data)
        batch.names += [name] * len(commands)
        batch.keys += keys
        batch.size += len(data)
        if makes:
            batch.made.append(name)
        if batch.size >= BATCH_BYTES:
            self._close(place)

    def close_batches(self) -> None:
        """Close all open batches, so that they are sent."""
        for place in list(self._open):
            self._close(place)

    def _close(self, place: tuple[int, bytes]) -> None:
        batch = self._open.pop(place)
        if self.is_idle:
            self.advanced_at = time.monotonic()
        self._unanswered.append(batch)
        self._unanswered_bytes += batch.size
        if self.socket is not None:
            self._put(batch)

    def _put(self, batch: Batch, *, again: bool = False) -> None:
        if not self._expected:
            self.heard_at = time.monotonic()
        if batch.database != self._selected:
            self._outgoing += pack((b"SELECT", b"%d" % batch.database))
            self._expected.append(None)
            self._selected = batch.database
        for name in batch.made if again else ():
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
        """Whether all that was sent is answered."""
        return not self._unanswered

    @property
    def wants_to_write(self) -> bool:
        """Whether something is to be sent."""
        return bool(self._outgoing)

    def open(self) -> None:
        """Connect, and send what is unanswered. Raises OSError, UserError."""
        self.socket = self._connect()
        self.socket.setblocking(False)
        self._reader = ReplyReader()
        self._outgoing.clear()
        self._expected.clear()
        self._selected = 0
        for batch in self._unanswered:
            batch.answered = batch.nothing = 0
            batch.errors.clear()
            self._put(batch, again=True)

    def hang_up(self) -> None:
        """Let go of the connection; what is unanswered is kept."""
        if self.socket is not None:
            self.socket.close()
            self.socket = None

    def write(self) -> None:
        """Send what can be sent now. Raises BrokenLaneError."""
        assert self.socket is not None
        try:
            while self._outgoing:
                del self._outgoing[: self.socket.send(memoryview(self._outgoing)[:READ_BYTES])]
        except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError):
            return
        except OSError as error:
            raise BrokenLaneError(error.strerror or str(error)) from error

    def read(self) -> None:
        """Take the replies that have come. Raises BrokenLaneError."""
        assert self.socket is not None
        while True:
            try:
                data = self.socket.recv(READ_BYTES)
            except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError):
                return
            except OSError as error:
                raise BrokenLaneError(error.strerror or str(error)) from error
            if not data:
                raise BrokenLaneError("the node has closed the connection")
            self.heard_at = time.monotonic()
            self._reader.feed(data)
            self._take_replies()

    def _take_replies(self) -> None:
        try:
            while (reply := self._reader.next()) is not NOTHING:
                batch = self._expected.popleft()
                if isinstance(reply, ErrorReply):
                    text = str(reply)
                    if text.startswith(AGAIN):
                        raise BrokenLaneError(text)
                    if batch is None:
                        raise UserError(f"redraft: the target refuses: {text}", exit_code=4)
                    batch.errors.append((batch.names[batch.answered], text))
                elif reply is None and batch is not None:
                    batch.nothing += 1
                if batch is None:
                    continue
                batch.answered += 1
                if batch.answered == len(batch.names):
                    self._unanswered.popleft()
                    self._unanswered_bytes -= batch.size
                    self.advanced_at = self.heard_at
                    self._listener.on_done(batch)
        except (BadReplyError, IndexError) as error:
            raise BrokenLaneError(f"what it answers is no reply: {error}") from error
