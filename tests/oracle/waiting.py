"""Runs blocking clients on two servers and compares their replies after each step.

A step and its effects are complete once a separate client has finished a read, a write and another read. Missing
replies get a grace period, to tolerate slow machines.
"""

from __future__ import annotations

import io
import socket
import time
from collections.abc import Sequence

import hiredis

from oracle.commands import Command
from oracle.comparing import Allowances, Typed, connect, read_typed, state
from support.processes import START_SECONDS

CLOSED: Typed = "closed"
LATE_SECONDS = 20
"""Grace period for a late reply. Only a real mismatch waits this long, once per shrink attempt."""


class Waiting:
    """A client whose replies are polled without blocking."""

    def __init__(self, port: int, protocol: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=START_SECONDS)
        self._complete = hiredis.Reader()
        self._data = b""
        self.replies: list[Typed] = []
        self.sent = 0
        self.closed = False
        self.send(b"HELLO", b"%d" % protocol)
        self.send(b"CLIENT", b"ID")
        while len(self.replies) < 2:
            self.look()
        self.id = self.replies[1]
        self.replies.clear()
        self.sent = 0

    def send(self, *words: bytes) -> None:
        """Send a command."""
        self._socket.sendall(hiredis.pack_command(words))
        self.sent += 1

    def look(self) -> None:
        """Read the available replies."""
        if self.closed:
            return
        self._socket.settimeout(0)
        try:
            data = self._socket.recv(1 << 16)
            self.closed = not data
        except BlockingIOError:
            return
        except ConnectionResetError:
            data, self.closed = b"", True
        finally:
            self._socket.settimeout(START_SECONDS)
        self._data += data
        self._complete.feed(data)
        stream = io.BytesIO(self._data)
        while self._complete.gets() is not False:
            self.replies.append(read_typed(stream))
        self._data = stream.read()
        if self.closed:
            self.replies.append(CLOSED)

    @property
    def waits(self) -> bool:
        """Whether the last command is still pending."""
        return len(self.replies) < self.sent and not self.closed

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()


class MemoryQuota:
    """A server with its clients, plus one client that acts as a barrier between steps."""

    def __init__(self, port: int, protocol: int, clients: int) -> None:
        self.port, self.protocol = port, protocol
        self.control = connect(port, protocol)
        self.clients = [Waiting(port, protocol) for _ in range(clients)]

    def take(self, step: Command) -> None:
        """Run one step. Blocked clients send nothing, since the order of their queued commands relative to other
        clients is unspecified."""
        word, *rest, sender = step
        client = self.clients[int(sender)]
        match word.upper():
            case b"HANGUP":
                self.replace(client)
            case _ if client.waits:
                pass
            case b"KILL":
                client.send(b"CLIENT", b"KILL", b"ID", b"%d" % self.clients[int(rest[0])].id)
            case b"UNBLOCK":
                client.send(b"CLIENT", b"UNBLOCK", b"%d" % self.clients[int(rest[0])].id, *rest[1:])
            case _:
                client.send(word, *rest)
        self.settle()

    def replace(self, client: Waiting) -> None:
        """Disconnect a client and replace it with a new one."""
        client.close()
        self.clients[self.clients.index(client)] = Waiting(self.port, self.protocol)

    def unblock(self) -> None:
        """Unblock all clients."""
        for client in self.clients:
            if client.waits:
                self.control("CLIENT", "UNBLOCK", client.id)
                self.settle()

    def settle(self) -> None:
        """Wait until the commands sent so far have executed."""
        for words in (("PING",), ("SET", "~settled", "1"), ("DEL", "~settled"), ("PING",)):
            self.control(*words)

    def replies(self) -> list[list[Typed]]:
        """Return all replies received by the current clients."""
        for client in self.clients:
            client.look()
        return [client.replies.copy() for client in self.clients]

    def close(self) -> None:
        """Close all connections."""
        for client in self.clients:
            client.close()
        self.control.close()


def agree(
    ours_port: int, theirs_port: int, protocol: int, steps: Sequence[Command], allowances: Allowances,
    databases: int = 1,
) -> None:  # fmt: skip
    """Assert that replies match after each step, and that the final keys match."""
    ours = MemoryQuota(ours_port, protocol, 3)
    theirs = MemoryQuota(theirs_port, protocol, 3)
    try:
        for position, step in enumerate(steps):
            ours.take(step)
            theirs.take(step)
            assert_same(f"step {position}, {step!r}", ours, theirs)
            for room in (ours, theirs):
                for client in room.clients:
                    if client.closed:
                        room.replace(client)
        for room in (ours, theirs):
            room.unblock()
        assert_same("when all waits were ended", ours, theirs)
        for number in range(databases):
            for room in (ours, theirs):
                room.control("SELECT", number)
            assert state(ours.control) == state(theirs.control), f"the keys of database {number} differ"
    finally:
        ours.close()
        theirs.close()


def assert_same(what: str, ours: MemoryQuota, theirs: MemoryQuota) -> None:
    """Assert that the clients of both servers get the same replies within the grace period."""
    deadline = time.monotonic() + LATE_SECONDS
    while (mine := ours.replies()) != (real := theirs.replies()) and time.monotonic() < deadline:
        time.sleep(0.001)
    differ = [number for number in range(len(mine)) if mine[number] != real[number]]
    assert not differ, f"{what}: redraft has answered client {differ[0]} {mine[differ[0]]!r}, Redis {real[differ[0]]!r}"
