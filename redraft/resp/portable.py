"""Converts reply values to and from msgpack types, keeping the distinctions that RESP2 or RESP3 would lose.

>>> from_portable(to_portable([Map([(b"a", 1.5)]), OK, None]))
[[(b'a', 1.5)], Status(b'OK'), None]
"""

from __future__ import annotations

from typing import Any

from redraft.errors import CommandError
from redraft.resp.reply import (
    NIL_ARRAY,
    OK,
    BigNumber,
    ByProtocol,
    DoubleText,
    Encoded,
    Map,
    PairMap,
    Pairs,
    SetReply,
    Status,
    Verbatim,
)

_SEQUENCES: dict[str, Any] = {each.__name__: each for each in (list, tuple, Map, Pairs, PairMap, SetReply)}
_RECORDS: dict[str, Any] = {each.__name__: each for each in (Status, DoubleText, BigNumber, Verbatim, Encoded)}


def to_portable(reply: Any) -> Any:
    """Return a scalar unchanged, and any other reply of a data command as a list that starts with its type's name."""
    if reply is None or isinstance(reply, (int, float)):
        return reply
    if isinstance(reply, (bytes, bytearray, memoryview)):
        return bytes(reply)
    name = type(reply).__name__
    if isinstance(reply, (list, tuple)):
        return [name if name in _SEQUENCES else "list", *map(to_portable, reply)]
    if isinstance(reply, ByProtocol):
        return [name, to_portable(reply.resp2), to_portable(reply.resp3)]
    if isinstance(reply, CommandError):
        return ["error", reply.text.encode("utf-8", "surrogatepass")]
    return [name, *(getattr(reply, field) for field in reply.__slots__)]


def from_portable(value: Any) -> Any:
    """The reverse of `to_portable`."""
    if not isinstance(value, list):
        return value
    name, *items = value
    if name in _SEQUENCES:
        return _SEQUENCES[name](map(from_portable, items))
    if name == ByProtocol.__name__:
        return ByProtocol(*map(from_portable, items))
    if name in _RECORDS:
        reply = _RECORDS[name](*items)
        return OK if reply == OK else reply
    return CommandError(items[0].decode("utf-8", "surrogatepass")) if name == "error" else NIL_ARRAY
