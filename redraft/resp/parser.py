r"""The request parser: hiredis where it agrees with Redis, and the strict parser otherwise.

`resp.strict` is the reference. hiredis is much faster, but it accepts more (`+OK` or `:5` inside a request, RESP3 types
between requests), waits where Redis fails (`$600000000`), and preallocates every element that a header declares. So:

* A small chunk of complete commands is split at CRLF, and accepted if every length header matches its argument.
* A chunk goes to hiredis only if no input is pending, it starts with `*`, it is too short for an oversized argument,
  and it does not declare too many elements (`_declares_too_many`). Before AUTH it must also pass
  `_is_safe_before_auth`.
* The hiredis result is trusted if no argument contains CR, `$` or `*` (so every `\r\n$` and `\r\n*` starts a header),
  and the chunk has one `\r\n$` per argument and one `\r\n*` per command after the first, and no other type byte outside
  the arguments. All commands were then arrays of bulk strings. If the last command is incomplete, the check covers the
  bytes before the last `\r\n*`, where the preceding argument must end.
* Otherwise (for example with XADD's `*`), the complete commands are re-encoded to verify them and find their end.
* An incomplete tail goes to the strict parser, which finishes that command and enforces all limits. The bytes after it
  are treated as a new chunk.
* A result that fails verification is parsed again by the strict parser.

Invariant (tested): any input, however it is chunked, yields the same commands and error as the strict parser alone.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import cast

import hiredis

from redraft.errors import CommandError
from redraft.resp.strict import UNAUTHENTICATED_BULK_MAX, ProtocolError, StrictParser

MAX_DECLARED_ELEMENTS = 100_000
"""Limit on the elements declared in a chunk passed to hiredis, summed over headers of 1,000 or more."""
_LARGE_HEADER = re.compile(rb"\*([0-9]{4,19})\r")
_LONG_HEADER = re.compile(rb"\*[0-9]{2}")
_LARGE_REPLY_HEADER = re.compile(rb"[~>%|]([0-9]{4,19})\r")
"""Large RESP3 set, push, map and attribute headers. This search is slow, so memchr checks run first."""
_CR, _BULK, _ARRAY, _SET, _PUSH, _MAP, _ATTRIBUTE = b"\r$*~>%|"
"""Searching bytes for an integer is several times as fast as for a string of one byte."""
_PLAIN_BYTES = bytes({*range(256)} - {*b"$*+=(~>%|"})
"""All but the type bytes of what hiredis returns as a string or a container."""
SMALL_BYTES = 1024
SMALL_ARGUMENTS = 31
"""Limits of the chunks that are split at CRLF. For a few commands that takes half the time of hiredis plus
verification."""
_COUNTS = {b"*%d" % count: count for count in range(1, SMALL_ARGUMENTS + 1)}
_LINE_COUNTS = {header: 2 * count + 2 for header, count in _COUNTS.items()}
_SIZES = [b"$%d" % size for size in range(SMALL_BYTES + 1)]
"""Bulk string headers by length."""
AUTH_COMMANDS = (b"AUTH", b"HELLO")
"""Commands that can authenticate a client."""
_NOTHING = object()
_pack = cast(Callable[[tuple[bytes, ...]], bytes], hiredis.pack_command)


def pack_large(command: Sequence[bytes]) -> bytes:
    """Encode a command as a RESP array. Three times as fast as hiredis for large arguments."""
    pieces = [b"\r\n"] * (3 * len(command))
    pieces[::3] = [b"$%d\r\n" % len(each) for each in command]
    pieces[1::3] = command
    return b"".join([b"*%d\r\n" % len(command), *pieces])


def unpack_calls(effects: bytes) -> list[list[bytes]]:
    """Decode the whole commands that another cluster has sent. Raises CommandError."""
    reader = hiredis.Reader(notEnoughData=None)
    reader.feed(effects + b"+\r\n")  # an incomplete call would take this for its own
    try:
        calls = [*iter(reader.gets, None)]
    except hiredis.ProtocolError:
        calls = []
    if calls[-1:] != [b""]:
        raise CommandError("ERR the source's effects are not valid RESP")
    return calls[:-1]


def _parse_one(lines: list[bytes]) -> list[list[bytes]] | None:
    """Like `_parse_lines`, for a chunk that has as many lines as its first command."""
    command = lines[2::2]
    return [command] if not lines[-1] and lines[1:-1:2] == [*map(_SIZES.__getitem__, map(len, command))] else None


def _parse_lines(lines: Iterator[bytes]) -> list[list[bytes]] | None:
    """Parse a small chunk that was split at CRLF. Returns None unless it consists of complete, canonical commands."""
    commands: list[list[bytes]] = []
    sizes = _SIZES
    for header in lines:
        missing = _COUNTS.get(header)
        if missing is None:
            return commands if not header and next(lines, None) is None else None
        command: list[bytes] = []
        for size in lines:
            argument = next(lines, b"")
            if size != sizes[len(argument)]:
                return None
            command.append(argument)
            missing -= 1
            if not missing:
                break
        commands.append(command)
    return None


def _declares_too_many(data: bytes) -> bool:
    """Whether the chunk's headers, possibly nested, could make hiredis preallocate too much memory."""
    counts = _LARGE_HEADER.findall(data)
    if _SET in data or _PUSH in data or _MAP in data or _ATTRIBUTE in data:
        counts += _LARGE_REPLY_HEADER.findall(data)
    return bool(counts) and sum(map(int, counts)) >= MAX_DECLARED_ELEMENTS


def _has_only_headers(data: bytes, headers: int, arguments: bytes) -> bool:
    """Whether `data` has just this many type bytes apart from those in `arguments`, which must all be within it."""
    surplus = len(data.translate(None, _PLAIN_BYTES)) - headers
    return not surplus or surplus == len(arguments.translate(None, _PLAIN_BYTES))


def _is_safe_before_auth(data: bytes) -> bool:
    """Whether hiredis can safely parse a chunk from an unauthenticated client: it cannot exceed the pre-AUTH limits,
    authenticate the client, or declare more than nine elements in a header."""
    if len(data) > UNAUTHENTICATED_BULK_MAX or _LONG_HEADER.search(data):
        return False
    upper = data.upper()
    return not any(word in upper for word in (*AUTH_COMMANDS, b"~", b">", b"%", b"|"))


class Limits:
    """Request size limits, in bytes."""

    __slots__ = ("authenticated", "max_bulk_bytes", "query_buffer_limit")

    def __init__(
        self,
        max_bulk_bytes: int = 512 * 1024 * 1024,
        query_buffer_limit: int = 1024 * 1024 * 1024,
        *,
        authenticated: bool = True,
    ) -> None:
        self.max_bulk_bytes = max_bulk_bytes
        self.query_buffer_limit = query_buffer_limit
        self.authenticated = authenticated


class RequestParser:
    """Turns a client's bytes into commands.

    >>> parser = RequestParser(Limits())
    >>> parser.feed(b"PING\\r\\n*1\\r\\n$4\\r\\nQU")
    [[b'PING']]
    >>> parser.feed(b"IT\\r\\n")
    [[b'QUIT']]
    """

    __slots__ = (
        "_authenticated",
        "_fast_path",
        "_reader",
        "_small_bytes",
        "_strict",
        "error",
        "packed",
        "query_buffer_limit",
        "waiting",
    )

    def __init__(self, limits: Limits) -> None:
        self._strict = StrictParser(limits.max_bulk_bytes)
        self._reader = hiredis.Reader(notEnoughData=_NOTHING)
        self._authenticated = limits.authenticated
        self._small_bytes = min(SMALL_BYTES, limits.max_bulk_bytes)
        self.query_buffer_limit = limits.query_buffer_limit
        self.error: ProtocolError | None = None
        """The first protocol error. No further input is accepted once it is set."""
        self._fast_path = limits.authenticated
        """Whether the fast path applies: authenticated, no pending input and no protocol error."""
        self.waiting = False
        """Whether parsing is paused after AUTH or HELLO, whose result determines the limits for what follows. The
        caller sets `authenticated` and resumes with `feed(b"")`."""
        self.packed: bytes | None = None
        """The canonical RESP encoding of the last `feed` result if readily available, otherwise None."""

    @property
    def pending_bytes(self) -> int:
        """The buffered size of the incomplete command."""
        return self._strict.pending_bytes

    @property
    def wanted_bytes(self) -> int:
        """Bytes still missing from the current argument, or 0 between arguments."""
        return self._strict.wanted_bytes

    def idle(self) -> bool:
        """Whether no incomplete command is buffered."""
        return self._strict.idle()

    @property
    def authenticated(self) -> bool:
        """Whether the stricter limits for unauthenticated clients are lifted."""
        return self._authenticated

    @authenticated.setter
    def authenticated(self, value: bool) -> None:
        self._authenticated = value
        self._update_fast_path()

    def feed(self, data: bytes) -> list[list[bytes]]:
        """Return the commands that `data` completes. On a protocol error, set `error` and return the preceding ones."""
        if self._fast_path and len(data) <= self._small_bytes:
            sizes = _SIZES
            commands: list[list[bytes]] | None
            match data.split(b"\r\n"):
                case [b"*2", a, name, b, key, b""] if a == sizes[len(name)] and b == sizes[len(key)]:
                    commands = [[name, key]]
                case [b"*3", a, name, b, key, c, value, b""] if (
                    a == sizes[len(name)] and b == sizes[len(key)] and c == sizes[len(value)]
                ):
                    commands = [[name, key, value]]
                case lines if len(lines) == _LINE_COUNTS.get(lines[0]):
                    commands = _parse_one(lines)
                case lines:
                    commands = _parse_lines(iter(lines))
            if commands:
                self.packed = data
                return commands
        self.packed = None
        self.waiting = False
        if self.error is not None:
            return []
        commands = self._feed_chunk(data) if self._fast_path or self._strict.idle() else self._resume(data)
        self._update_fast_path()
        return commands

    def _resume(self, data: bytes) -> list[list[bytes]]:
        """Resume the incomplete command, then parse the bytes after it."""
        self._strict.feed(data)
        try:
            command = self._strict.next(self._authenticated)
        except ProtocolError as error:
            self.error = ProtocolError(*error.args)  # without the traceback, which refers to this parser
            return []
        if command is None:
            self._check_pending()
            return []
        if not self._authenticated and command[0].upper() in AUTH_COMMANDS:
            self.waiting = True
            return [command]
        rest = self._strict.take_rest()
        commands = self._feed_chunk(rest) if rest else []
        if self.packed is not None or not rest:
            pack = _pack if len(command) > SMALL_ARGUMENTS else pack_large
            self.packed = pack(tuple(command)) + (self.packed or b"")
        return [command, *commands]

    def _feed_chunk(self, data: bytes) -> list[list[bytes]]:
        """Parse a chunk that starts at a command boundary."""
        strict = self._strict
        if (
            data[:1] == b"*"
            and (self._authenticated or _is_safe_before_auth(data))
            and len(data) <= strict.max_bulk_bytes
            and not _declares_too_many(data)
        ):
            return self._feed_many(data)
        strict.feed(data)
        commands: list[list[bytes]] = []
        self._drain_strict(commands)
        return commands

    def _update_fast_path(self) -> None:
        self._fast_path = self.error is None and self._authenticated and self._strict.idle()

    def _feed_many(self, data: bytes) -> list[list[bytes]]:
        commands = self._read_whole(data) if data.endswith(b"\r\n") else None
        are_counted, unfinished = commands is not None, False
        if commands is None:
            commands, unfinished = self._read_each(data)
        try:
            arguments = b"".join(chain.from_iterable(commands))
            # The start of the incomplete command, if any.
            end = data.rfind(b"\r\n*") + 2 if unfinished else len(data)
            last, count = commands[-1] if commands else [], sum(map(len, commands))
            verified = (
                not (_CR in arguments or _BULK in arguments or _ARRAY in arguments)
                and _has_only_headers(data[:end], len(commands) + count, b"" if unfinished else arguments)
                and data.count(b"\r\n$", 0, end) == count
                and (are_counted or data.count(b"\r\n*", 0, end) == len(commands) - 1)
                and type(last) is list
                and data.endswith(b"\r\n" + _pack(tuple(last[-1:]))[4:], 0, end)
            )
            if not verified:
                canonical = b"".join(map(_pack, map(tuple, commands)))
                end = len(canonical)
                verified = data.startswith(canonical) and (unfinished or end == len(data))
        except TypeError:
            verified = False
        if not verified or [] in commands:
            self._strict.feed(data)
            commands = []
            self._drain_strict(commands)
        elif unfinished:
            self._strict.feed(data[end:])
            before = len(commands)
            self._drain_strict(commands)
            if len(commands) == before:
                self.packed = data[:end]
        else:
            self.packed = data
        return commands

    def _read_whole(self, data: bytes) -> list[list[bytes]] | None:
        """Parse a chunk of complete commands as one nested array, which saves a third of the time. Returns None if the
        number of array headers differs from the number of commands."""
        reader = self._reader
        try:
            reader.feed(b"*%d\r\n" % (data.count(b"\r\n*") + 1))
            reader.feed(data)
            commands = reader.gets()
            if type(commands) is list and not reader.has_data():
                return commands
        except hiredis.ProtocolError, TypeError:
            pass  # TypeError: a map whose key is an array
        self._reader = hiredis.Reader(notEnoughData=_NOTHING)
        return None

    def _read_each(self, data: bytes) -> tuple[list[list[bytes]], bool]:
        """Return the complete commands, and whether unparsed input remains."""
        reader = self._reader
        commands: list[list[bytes]] = []
        add = commands.append
        gets = reader.gets
        unfinished = True
        try:
            reader.feed(data)
            command = gets()
            while command is not _NOTHING:
                add(command)
                command = gets()
            # hiredis does not expose its state. An empty array parses immediately only at a command boundary.
            reader.feed(b"*0\r\n")
            unfinished = gets() != []
        except hiredis.ProtocolError, TypeError:
            pass
        if unfinished:
            self._reader = hiredis.Reader(notEnoughData=_NOTHING)
        return commands, unfinished

    def _drain_strict(self, commands: list[list[bytes]]) -> None:
        strict = self._strict
        try:
            while (command := strict.next(self.authenticated)) is not None:
                commands.append(command)
                if not self.authenticated and command[0].upper() in AUTH_COMMANDS:
                    self.waiting = True
                    return
        except ProtocolError as error:
            self.error = ProtocolError(*error.args)  # without the traceback, which refers to this parser
            return
        self._check_pending()

    def _check_pending(self) -> None:
        if self._strict.pending_bytes > self.query_buffer_limit:
            self.error = ProtocolError("Protocol error: the query buffer is over client-query-buffer-limit")
