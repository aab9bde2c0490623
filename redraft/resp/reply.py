"""The protocol-independent reply values that command handlers return, and their encodings.

| value | RESP2 | RESP3 |
|---|---|---|
| `bytes` | bulk string | bulk string |
| `int` | integer | integer |
| `None` | null bulk string | null |
| `NIL_ARRAY` | null array | null |
| `list`, `tuple` | array | array |
| `Status` | simple string | simple string |
| `CommandError` | error | error |
| `bool` | integer | boolean |
| `float` | bulk string | double |
| `DoubleText` | bulk string | double |
| `Map` | flat array | map |
| `SetReply` | array | set |
| `Pairs` | flat array | array of arrays of two |
| `PairMap` | array of arrays of two | map |
| `Verbatim` | bulk string | verbatim string |
| `BigNumber` | bulk string | big number |
| `Push` | array | push |
| `Pushes` | its pushes, concatenated | likewise |
| `Preceded` | its reply | an attribute or a push, then its reply |
| `ByProtocol` | its reply for RESP2 | that for RESP3 |
| `Encoded` | its bytes for RESP2 | those for RESP3 |
"""

from __future__ import annotations

from typing import Any


class Status:
    """A simple string."""

    __slots__ = ("text",)

    def __init__(self, text: bytes) -> None:
        self.text = text

    def __repr__(self) -> str:
        return f"Status({self.text!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Status) and other.text == self.text

    def __hash__(self) -> int:
        return hash(self.text)


class NilArray:
    """The type of `NIL_ARRAY`."""

    __slots__ = ()


class Map(list[tuple[Any, Any]]):
    """A map reply, as ordered key-value pairs."""

    __slots__ = ()


class Pairs(list[tuple[Any, Any]]):
    """Pairs that are nested in RESP3 and flat in RESP2 (WITHSCORES, WITHVALUES)."""

    __slots__ = ()


class PairMap(list[tuple[Any, Any]]):
    """Key-value pairs that are a map in RESP3 and nested arrays in RESP2 (XREAD)."""

    __slots__ = ()


class SetReply(list[Any]):
    """A set reply."""

    __slots__ = ()


class Push(list[Any]):
    """An out-of-band message."""

    __slots__ = ()


class Pushes(list[Push]):
    """Several push messages sent in reply to one command."""

    __slots__ = ()


class Attribute(list[tuple[Any, Any]]):
    """A RESP3 attribute: metadata about the following reply."""

    __slots__ = ()


class Preceded:
    """A reply that is preceded by an attribute or a push."""

    __slots__ = ("before", "reply")

    def __init__(self, before: Attribute | Push, reply: Any) -> None:
        self.before = before
        self.reply = reply


class ByProtocol:
    """A reply whose structure differs between the protocol versions."""

    __slots__ = ("resp2", "resp3")

    def __init__(self, resp2: Any, resp3: Any) -> None:
        self.resp2 = resp2
        self.resp3 = resp3


class Encoded:
    """A reply pre-encoded for both protocol versions."""

    __slots__ = ("resp2", "resp3")

    def __init__(self, resp2: bytes, resp3: bytes) -> None:
        self.resp2 = resp2
        self.resp3 = resp3


class Verbatim:
    """A verbatim string with its three-letter format code."""

    __slots__ = ("form", "text")

    def __init__(self, form: str, text: bytes) -> None:
        self.form = form
        self.text = text


class DoubleText:
    """A double that the command has already formatted."""

    __slots__ = ("text",)

    def __init__(self, text: bytes) -> None:
        self.text = text


class BigNumber:
    """An arbitrary-precision integer, or unvalidated digits from a script."""

    __slots__ = ("value",)

    def __init__(self, value: int | bytes) -> None:
        self.value = value


OK = Status(b"OK")
QUEUED = Status(b"QUEUED")
PONG = Status(b"PONG")
NIL_ARRAY = NilArray()
