"""One interface for running data commands on redraft's handlers in memory or on a real redis-server.

A test that runs on both shells verifies its expected replies against Redis. After every command, the redraft shell also
checks that:

* the keyspace invariants hold;
* the reply contains only immutable types that the encoder supports;
* reads and failed commands change nothing, except that expired keys may be deleted.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from typing import Any, BinaryIO, Protocol

from redraft.commands.command import Kind
from redraft.commands.context import Context
from redraft.datatypes.all import TABLE
from redraft.errors import CommandError
from redraft.keyspace.keyspace import Keyspace
from redraft.levels import NEWEST
from redraft.resp.reply import NIL_ARRAY, ByProtocol, DoubleText, Status
from redraft.values import codec
from support.databases import by_number

NOW_MS = 1_700_000_000_000
BEFORE_ALL_MS = -1
"""A time at which no key has expired."""
SMALL_KEYS = 200
"""Keyspaces with more keys than this are not compared before and after."""

Contents = list[dict[bytes, tuple[bytes, int | None]]]


class FrozenFakeCollection:
    """An immutable snapshot of the fake collection."""

    def __init__(self, members: list[bytes]) -> None:
        self._members = members

    def pieces(self) -> Iterator[bytes]:
        for member in self._members:
            yield member + b"\n"


class FakeCollection:
    """A placeholder for any collection type, unknown to the commands under test."""

    type_name = b"list"
    tag = 0x1D
    counted_bytes = 0

    def __init__(self, members: list[bytes]) -> None:
        self.members = members

    def __len__(self) -> int:
        return len(self.members)

    def freeze(self) -> FrozenFakeCollection:
        return FrozenFakeCollection(self.members.copy())

    def copy(self) -> FakeCollection:
        return FakeCollection(self.members.copy())

    @classmethod
    def decode(cls, payload: bytes) -> FakeCollection:
        return cls(payload.splitlines())

    def encoding(self) -> bytes:
        return b"quicklist"

    def memory_bytes(self) -> int:
        return 100 + sum(map(len, self.members))

    def check(self) -> None:
        """This type has no invariants."""

    def allocations(self) -> int:
        return 1


class AnyShell(Protocol):
    """Runs commands one at a time.

    Replies are `redraft.resp.reply` values. Errors are returned rather than raised, so that tests can compare their
    text.
    """

    def __call__(self, *words: Any) -> Any:
        """Run a command. Arguments other than bytes are converted with `str`."""

    def run(self, line: str) -> Any:
        """Run a command line (see `words`)."""

    def error(self, *words: Any) -> str:
        """Assert that a command fails and return the error text."""

    def select(self, database: int) -> None:
        """Select the database for subsequent commands."""

    def put_collection(self, key: bytes) -> None:
        """Set a key to a non-string value."""


class _Shell:
    def run(self, line: str) -> Any:
        return self(*words(line))

    def error(self, *words: Any) -> str:
        reply = self(*words)
        assert isinstance(reply, CommandError), reply
        return reply.text

    def __call__(self, *words: Any) -> Any:
        raise NotImplementedError


class Shell(_Shell):
    """Runs redraft's handlers with a test-controlled clock."""

    def __init__(self, level: int = NEWEST) -> None:
        self.keyspace = Keyspace()
        self.context = Context(self.keyspace)
        self.now_ms = NOW_MS
        self.entries = 0
        self.level = level

    def __call__(self, *words: Any) -> Any:
        argv = [as_bytes(word) for word in words]
        self.entries += 1
        self.context.begin(self.now_ms, self.entries, self.level)
        self.context.select(self.context.database)
        before = self.maybe_contents()
        writes = True
        try:
            command = TABLE.lookup_logged(argv)
            assert command.handler is not None
            writes = command.kind is Kind.DATA_WRITE
            reply = command.handler(self.context, argv)
        except CommandError as error:
            reply = error
        self.keyspace.check()
        assert_immutable(reply)
        if before is not None and (not writes or isinstance(reply, CommandError)):
            after = self.maybe_contents()
            if writes:
                before, after = self._without_due(before), self._without_due(after or [])
            assert after == before, f"{argv} changed something"
        return reply

    def select(self, database: int) -> None:
        self.context.select(database)

    def put_collection(self, key: bytes) -> None:
        self.context.db.put(key, FakeCollection([b"a", b"b", b"c"]), keeps_deadline=False)

    def in_memory(self) -> list[bytes]:
        """Return the selected database's keys, including expired ones."""
        return list(self.context.db.keys_from(b""))

    def maybe_contents(self) -> Contents | None:
        """Return all keys in their on-disk form, including expired ones, or None if there are over `SMALL_KEYS`."""
        databases = by_number(self.keyspace)
        if sum(map(len, databases)) > SMALL_KEYS:
            return None
        return [
            {
                key: (codec.encode(value, None), database.deadline(key))
                for key in database.keys_from(b"")
                if (value := database.get(key, BEFORE_ALL_MS)) is not None
            }
            for database in databases
        ]

    def _without_due(self, contents: Contents) -> Contents:
        return [
            {key: (record, deadline) for key, (record, deadline) in one.items() if (deadline or 1 << 63) > self.now_ms}
            for one in contents
        ]


class RealShell(_Shell):
    """Runs commands on a real redis-server, flushed first, in real time."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=120)
        self._replies = self._socket.makefile("rb")
        assert self("FLUSHALL") == Status(b"OK")

    def __call__(self, *words: Any) -> Any:
        argv = [as_bytes(word) for word in words]
        parts = [b"*%d\r\n" % len(argv), *(b"$%d\r\n%b\r\n" % (len(word), word) for word in argv)]
        self._socket.sendall(b"".join(parts))
        return read_reply(self._replies)

    def select(self, database: int) -> None:
        assert self("SELECT", database) == Status(b"OK")

    def put_collection(self, key: bytes) -> None:
        self("DEL", key)
        self("RPUSH", key, b"a", b"b", b"c")

    def close(self) -> None:
        """Close the connection."""
        self._replies.close()
        self._socket.close()


def words(line: str) -> list[str]:
    """Split a command line on whitespace. A pair of double quotes denotes the empty string."""
    return ["" if word == '""' else word for word in line.split()]


def as_bytes(word: Any) -> bytes:
    """Encode a command argument."""
    return word if isinstance(word, bytes) else str(word).encode()


def read_reply(stream: BinaryIO) -> Any:
    """Read a RESP2 reply as a handler would return it. hiredis does not distinguish simple from bulk strings."""
    line = stream.readline()
    assert line.endswith(b"\r\n"), "the connection was closed"
    kind, rest = line[:1], line[1:-2]
    if kind == b"+":
        return Status(rest)
    if kind == b"-":
        return CommandError(rest.decode("latin-1"))
    if kind == b":":
        return int(rest)
    if kind == b"$":
        return None if rest == b"-1" else stream.read(int(rest) + 2)[:-2]
    assert kind == b"*", line
    return NIL_ARRAY if rest == b"-1" else [read_reply(stream) for _ in range(int(rest))]


def assert_immutable(reply: Any) -> None:
    """Assert that a reply has no mutable or unsupported values, since it is encoded later."""
    if isinstance(reply, (list, tuple)):
        for element in reply:
            assert_immutable(element)
    elif isinstance(reply, ByProtocol):
        assert_immutable([reply.resp2, reply.resp3])
    else:
        scalars = (bytes, int, bool, float, Status, CommandError, DoubleText)
        assert reply is None or reply is NIL_ARRAY or type(reply) in scalars, f"{reply!r} in a reply"
