"""A minimal asynchronous, pipelining RESP client.

It can also connect to the local node (`connect_in_process`). Those commands take the normal client path, so they are
forwarded, routed to shards, counted and monitored like any others.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from typing import Any

import trio

from redraft.node.sessions.migrate_request import READING, WRITING
from redraft.node.sessions.session import Session
from redraft.resp.client import NOTHING, BadReplyError, ReplyReader
from redraft.server.net.acceptor import Acceptor
from redraft.server.net.stream import Stream
from redraft.shard.entry import pack

Words = tuple[bytes, ...]


class StepError(Exception):
    """Connecting, writing or reading failed or timed out; `step` says which."""

    def __init__(self, step: str, *, timed_out: bool = False) -> None:
        super().__init__(step)
        self.step = step
        self.timed_out = timed_out


class Client:
    """A connection to a RESP server."""

    def __init__(self, stream: Stream, timeout_seconds: float = float("inf")) -> None:
        self._stream = stream
        self._reader = ReplyReader()
        self.timeout_seconds = timeout_seconds
        self.database = -1
        """The selected database, or -1 if unknown."""
        self.idle_since = 0.0

    async def ask(self, commands: Sequence[Words]) -> list[Any]:
        """Send commands and read their replies, errors being `ErrorReply` values. Raises StepError."""
        try:
            with trio.fail_after(self.timeout_seconds):
                await self._stream.send_all(b"".join(map(pack, commands)))
        except (OSError, trio.TooSlowError) as error:
            raise StepError(WRITING, timed_out=isinstance(error, trio.TooSlowError)) from error
        try:
            return [await self._read() for _ in commands]
        except (OSError, BadReplyError, trio.TooSlowError) as error:
            raise StepError(READING, timed_out=isinstance(error, trio.TooSlowError)) from error

    async def _read(self) -> Any:
        with trio.fail_after(self.timeout_seconds):
            while (reply := self._reader.next()) is NOTHING:
                data = await self._stream.receive_some()
                if not data:
                    raise ConnectionResetError("the peer closed the connection")
                self._reader.feed(data)
            return reply

    def is_open(self) -> bool:
        """Whether the connection is still open. Call only while no reply is pending."""
        try:
            self._stream.socket.recv(1)
        except BlockingIOError:
            return True
        except OSError:
            return False
        return False

    def close(self) -> None:
        """Close the connection."""
        self._stream.socket.close()


def connect_in_process(acceptor: Acceptor, name: str) -> Stream:
    """Open an authenticated in-process connection to this node, with `name` as its address. Raises OSError."""
    return open_in_process(acceptor, name)[0]


def open_in_process(acceptor: Acceptor, name: str) -> tuple[Stream, Session]:
    """Like `connect_in_process`, but also return the node's session for the connection."""
    here, there = socket.socketpair()
    for end in (here, there):
        end.setblocking(False)
    return Stream(here), acceptor.adopt(there, name)
