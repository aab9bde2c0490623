"""Helpers for differential tests against redis-server: type-preserving connections and reply normalizers.

Replies must match in bytes and wire types, so sets and maps differ from arrays. Per-command normalizers (`Allowances`)
first remove what Redis leaves unspecified, such as set order, random choices and cursors.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Callable, Sequence
from typing import Any, BinaryIO

import hiredis
from hypothesis import HealthCheck, settings

from oracle import geo_commands
from oracle.commands import Command
from support.processes import START_SECONDS, ReplyError, as_bytes
from support.tries import tries

same_examples = settings(
    max_examples=tries(25),
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow, HealthCheck.data_too_large],
)
divided_examples = settings(same_examples, max_examples=tries(13))
"""For a test with the `oracle` fixture, which runs twice."""

Typed = Any
"""A reply: `bytes` for a bulk string, `int`, None for null, ReplyError, or else (type marker, text or elements). Maps
are flattened, and an attribute's elements end with its reply. A RESP2 null array is ("*", b"-1")."""
Allowances = dict[bytes, Callable[[Typed], Typed]]
"""Reply normalizers by lowercase command name."""


class TypedConnection:
    """A connection that reads replies with their types."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=START_SECONDS)
        self._replies = self._socket.makefile("rb")

    def pipeline(self, commands: Sequence[Sequence[bytes]]) -> list[Typed]:
        """Send commands at once and read all their replies."""
        self._socket.sendall(b"".join(hiredis.pack_command(tuple(command)) for command in commands))
        return [read_typed(self._replies) for _ in commands]

    def __call__(self, *words: bytes | str | int) -> Typed:
        return self.pipeline([tuple(map(as_bytes, words))])[0]

    def send(self, words: Sequence[bytes]) -> None:
        """Send a command."""
        self._socket.sendall(hiredis.pack_command(tuple(words)))

    def read(self) -> Typed:
        """The next reply."""
        return read_typed(self._replies)

    def close(self) -> None:
        """Close the connection."""
        self._replies.close()
        self._socket.close()


def read_typed(stream: BinaryIO) -> Typed:
    """The next reply of a stream, in RESP2 or RESP3."""
    line = stream.readline()
    assert line.endswith(b"\r\n"), "the connection was closed"
    sign, rest = line[:1].decode(), line[1:-2]
    if sign == "-":
        return ReplyError(rest.decode("latin-1"))
    if sign == ":":
        return int(rest)
    if sign == "_" or line == b"$-1\r\n":
        return None
    if line == b"*-1\r\n":
        return sign, rest
    if sign == "$":
        return stream.read(int(rest) + 2)[:-2]
    if sign == "=":
        return sign, stream.read(int(rest) + 2)[:-2]
    if sign == "|":
        return sign, [*(read_typed(stream) for _ in range(2 * int(rest))), read_typed(stream)]
    if sign in "*~>":
        return sign, [read_typed(stream) for _ in range(int(rest))]
    if sign == "%":
        return sign, [read_typed(stream) for _ in range(2 * int(rest))]
    assert sign in "+,#(", line
    return sign, rest


def connect(port: int, protocol: int) -> TypedConnection:
    """Flush a server and return a connection with the given protocol."""
    connection = TypedConnection(port)
    assert connection("FLUSHALL") == ("+", b"OK")
    connection("HELLO", protocol)
    return connection


# Reply normalizers.


def _is_aggregate(reply: Typed) -> bool:
    return isinstance(reply, tuple) and isinstance(reply[1], list)


def unordered(reply: Typed) -> Typed:
    """Ignore element order."""
    return (reply[0], sorted(reply[1], key=repr)) if _is_aggregate(reply) else reply


def unordered_pairs(reply: Typed) -> Typed:
    """Ignore the order of pairs in a flat array or map."""
    if not _is_aggregate(reply):
        return reply
    return reply[0], sorted(zip(reply[1][::2], reply[1][1::2], strict=True))


def unordered_deeply(reply: Typed) -> Typed:
    """Ignore element order, including that of nested elements."""
    return unordered((reply[0], list(map(unordered_deeply, reply[1])))) if _is_aggregate(reply) else reply


def only_shape(reply: Typed) -> Typed:
    """Keep only the count and type of a random reply."""
    if _is_aggregate(reply):
        return reply[0], [only_shape(element) for element in reply[1]]
    return b"drawn" if isinstance(reply, bytes) else reply


def signless(reply: Typed) -> Typed:
    """Ignore the sign of zero. Redis keeps it only in large sorted sets, and redraft never does."""
    if reply == b"-0":
        return b"0"
    if isinstance(reply, tuple):
        return reply[0], signless(reply[1])
    return [signless(element) for element in reply] if isinstance(reply, list) else reply


def without_last_digits(reply: Typed) -> Typed:
    """Keep 12 digits of fractions. In a stored distance, the C library of Redis may round the last bit wrongly."""
    if isinstance(reply, tuple):
        return reply[0], without_last_digits(reply[1])
    if isinstance(reply, bytes) and re.fullmatch(rb"[0-9]+\.[0-9]+(e-[0-9]+)?", reply):
        return b"%.12g" % float(reply)
    return [without_last_digits(element) for element in reply] if isinstance(reply, list) else reply


def any_size(encoding: Typed) -> Typed:
    """Ignore whether a list or set is a listpack, which in Redis 8 also depends on its earlier size."""
    return b"listpack" if encoding in (b"quicklist", b"hashtable") else encoding


def scanned(elements: Callable[[Typed], Typed]) -> Callable[[Typed], Typed]:
    """Normalize a complete scan reply with `elements`, and reduce a partial one to a marker.

    A call stops after ten elements by default. Redis may then return more or end the scan, unpredictably.
    """

    def allow(reply: Typed) -> Typed:
        if not _is_aggregate(reply):
            return reply
        sign, (cursor, found) = reply
        whole = cursor == b"0" and (not _is_aggregate(found) or len(found[1]) < 10)
        return (sign, cursor, elements(found)) if whole else (sign, "goes on")

    return allow


def compare(
    ours: TypedConnection, theirs: TypedConnection, commands: Sequence[Command], allowances: Allowances
) -> None:
    """Assert that both servers give the same replies, including those inside EXEC."""
    mine, real = ours.pipeline(commands), theirs.pipeline(commands)
    queued: list[Command] = []
    for position, command in enumerate(commands):
        name = command[0].lower()
        if real[position] == QUEUED:
            queued.append(command)
        elif name in (b"multi", b"exec", b"discard", b"reset") and not _is_refused(name, real[position]):
            taken, queued = queued, []
        if name == b"exec" and _is_aggregate(real[position]) and _is_aggregate(mine[position]):
            for one, *replies in zip(taken, mine[position][1], real[position][1], strict=True):
                assert_alike(f"command {position}, EXEC of {one!r}", one, *replies, allowances)
        else:
            assert_alike(f"command {position}, {command!r}", command, mine[position], real[position], allowances)


QUEUED: Typed = ("+", b"QUEUED")


def _is_refused(name: bytes, reply: Typed) -> bool:
    """Whether a transaction stays open. A nested MULTI does not restart it, and a malformed EXEC does not end it."""
    return isinstance(reply, ReplyError) and not (name == b"exec" and reply.args[0].startswith("EXECABORT"))


def assert_alike(what: str, command: Command, mine: Typed, real: Typed, allowances: Allowances) -> None:
    """Assert that two replies are equal after normalization."""
    allow = allowances.get(command[0].lower(), lambda reply: reply)
    assert allow(mine) == allow(real), f"{what}: redraft answers {mine!r}, Redis {real!r}"


CONTENTS: dict[bytes, tuple[tuple[bytes, ...], Callable[[Typed], Typed]]] = {
    b"string": ((b"GET",), lambda reply: reply),
    b"hash": ((b"HGETALL",), unordered_pairs),
    b"set": ((b"SMEMBERS",), unordered),
    b"stream": ((b"XRANGE", b"-", b"+"), lambda reply: reply),
    b"list": ((b"LRANGE", b"0", b"-1"), lambda reply: reply),
    b"zset": ((b"ZRANGE", b"0", b"-1", b"WITHSCORES"), signless),
}
"""For each type, the command that reads a whole value, and its normalizer."""


def state(connection: TypedConnection, encodings: bool = True) -> list[Any]:
    """Return the contents of the selected database."""
    keys = sorted(connection("KEYS", "*")[1])
    kinds = [kind for _, kind in connection.pipeline([(b"TYPE", key) for key in keys])]
    held = [(key, kind) for key, kind in zip(keys, kinds, strict=True) if kind != b"none"]  # expired meanwhile
    questions: list[Command] = []
    for key, kind in held:
        name, *rest = CONTENTS[kind][0]
        questions += [(name, key, *rest), (b"OBJECT", b"ENCODING", key), (b"PTTL", key)]
    replies = iter(connection.pipeline(questions))
    found: list[Any] = []
    for (key, kind), content, encoding, left_ms in zip(held, replies, replies, replies, strict=True):
        if kind == b"string" or not encodings:
            encoding = None  # compared elsewhere; a number made by INCRBYFLOAT differs on purpose
        elif kind in (b"list", b"set"):
            encoding = any_size(encoding)
        if kind == b"zset" and key in geo_commands.KEYS:
            content = without_last_digits(content)
        found.append((key, kind, CONTENTS[kind][1](content), encoding, left_ms > 0))
    return found


def agree(
    ours_port: int,
    theirs_port: int,
    protocol: int,
    commands: Sequence[Command],
    allowances: Allowances,
    databases: int = 1,
    *,
    encodings: bool = True,
) -> None:
    """Flush both servers, run the commands, and assert that replies and final database contents match."""
    ours, theirs = connect(ours_port, protocol), connect(theirs_port, protocol)
    try:
        compare(ours, theirs, commands, allowances)
        for connection in (ours, theirs):
            connection("RESET")
            connection("HELLO", protocol)
        for number in range(databases):
            for connection in (ours, theirs):
                connection("SELECT", number)
            assert state(ours, encodings) == state(theirs, encodings), f"the keys of database {number} differ"
    finally:
        ours.close()
        theirs.close()
