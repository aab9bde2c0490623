"""The commands by which the key browser reads and changes a value of each type.

A collection consists of *items*. An item's *name* identifies it in URLs: a field, a member, an index or an entry id.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from dataclasses import dataclass
from itertools import batched
from typing import Any, NamedTuple

from redraft.commands.type_registry import DataType
from redraft.datatypes import DATA_TYPES
from redraft.http.view import Argv


class Item(NamedTuple):
    """An element of a collection."""

    name: bytes
    value: bytes


class Paging(NamedTuple):
    """How to list the items of a collection."""

    columns: tuple[str, ...]
    """The titles of an item's name and, unless it has none, of its value."""
    read: Callable[[bytes, bytes, int], Argv]
    """Takes the key, the cursor and about how many items are wanted."""
    parse: Callable[[Any, bytes, int], tuple[list[Item], bytes | None]]
    """Takes the reply, the cursor and the count. Returns the items and the next cursor, if there may be more."""
    has_offsets: bool = False
    """Whether a cursor is the index of an item."""


class Editing(NamedTuple):
    """How to change an item or, for a type without items, the whole value. The item's name is then empty."""

    read: Callable[[bytes, bytes], Argv]
    """Takes the key and the item's name."""
    write: Callable[[bytes, bytes, bytes], Argv] | None = None
    """Takes the key, the item's name and its new value."""
    delete: Callable[[bytes, bytes], list[Argv]] | None = None
    """Takes the key and the item's name. Several commands must run as one transaction."""
    parse: Callable[[Any], bytes | None] = lambda reply: reply
    """Returns the value in the reply to `read`, or None if the item does not exist."""


@dataclass(frozen=True)
class ValueType:
    """One type, as the key browser treats it."""

    length_command: bytes = b""
    unit: str = ""
    """What the length counts, in the singular."""
    paging: Paging | None = None
    editing: Editing | None = None
    preview_command: Argv = ()
    """For a type without `paging`, the command that shows a value: its name, then the arguments after the key."""


def _range(name: bytes, *options: bytes) -> Callable[[bytes, bytes, int], Argv]:
    return lambda key, cursor, count: (name, key, cursor, b"%d" % (int(cursor) + count - 1), *options)


def _scan(name: bytes) -> Callable[[bytes, bytes, int], Argv]:
    return lambda key, cursor, count: (name, key, cursor, b"COUNT", b"%d" % count)


def _next_offset(cursor: bytes, found: int, count: int) -> bytes | None:
    return b"%d" % (int(cursor) + found) if found == count else None


def _list_items(reply: list[bytes], cursor: bytes, count: int) -> tuple[list[Item], bytes | None]:
    items = [Item(b"%d" % index, value) for index, value in enumerate(reply, int(cursor))]
    return items, _next_offset(cursor, len(items), count)


def _delete_element(key: bytes, index: bytes) -> list[Argv]:
    """The commands that delete a list's element by its index. LREM takes a value, so it first gets a unique one."""
    unique = secrets.token_hex().encode()
    return [(b"LSET", key, index, unique), (b"LREM", key, b"1", unique)]


def _score(score: float | None) -> bytes | None:
    return None if score is None else repr(score).removesuffix(".0").encode()


def _sorted_set_items(reply: list[Any], cursor: bytes, count: int) -> tuple[list[Item], bytes | None]:
    items = [Item(member, _score(score) or b"") for member, score in reply]
    return items, _next_offset(cursor, len(items), count)


def _hash_items(reply: list[Any], cursor: bytes, count: int) -> tuple[list[Item], bytes | None]:
    following, flat = reply
    return [Item(*pair) for pair in batched(flat, 2, strict=True)], None if following == b"0" else following


def _set_items(reply: list[Any], cursor: bytes, count: int) -> tuple[list[Item], bytes | None]:
    following, members = reply
    return [Item(member, b"") for member in members], None if following == b"0" else following


def _entry_text(fields: list[bytes]) -> bytes:
    return b"\n".join(b"%b: %b" % pair for pair in batched(fields, 2, strict=True))


def _stream_items(reply: list[Any], cursor: bytes, count: int) -> tuple[list[Item], bytes | None]:
    """The reply has one entry more than a page, which begins the next."""
    items = [Item(entry_id, _entry_text(fields)) for entry_id, fields in reply]
    return items[:count], items[count].name if len(items) > count else None


def _of_data_type(data_type: DataType) -> ValueType:
    preview, replace = data_type.preview_command, data_type.replace_command
    editing = Editing(
        read=lambda key, name: (preview[0], key, *preview[1:]),
        write=lambda key, name, value: (replace[0], key, *replace[1:], value),
    )
    return ValueType(data_type.length_command, "element", editing=editing if replace else None, preview_command=preview)


STRING = ValueType(
    b"STRLEN",
    "byte",
    editing=Editing(
        read=lambda key, name: (b"GET", key),
        write=lambda key, name, value: (b"SET", key, value, b"XX", b"KEEPTTL"),
    ),
)
VALUE_TYPES: dict[bytes, ValueType] = {
    b"string": STRING,
    b"hash": ValueType(
        b"HLEN",
        "field",
        Paging(("Field", "Value"), _scan(b"HSCAN"), _hash_items),
        Editing(
            read=lambda key, field: (b"HGET", key, field),
            write=lambda key, field, value: (b"HSETEX", key, b"KEEPTTL", b"FIELDS", b"1", field, value),
            delete=lambda key, field: [(b"HDEL", key, field)],
        ),
    ),
    b"list": ValueType(
        b"LLEN",
        "element",
        Paging(("Index", "Element"), _range(b"LRANGE"), _list_items, has_offsets=True),
        Editing(
            read=lambda key, index: (b"LINDEX", key, index),
            write=lambda key, index, value: (b"LSET", key, index, value),
            delete=_delete_element,
        ),
    ),
    b"set": ValueType(
        b"SCARD",
        "member",
        Paging(("Member",), _scan(b"SSCAN"), _set_items),
        Editing(
            read=lambda key, member: (b"SISMEMBER", key, member),
            delete=lambda key, member: [(b"SREM", key, member)],
            parse=lambda is_member: b"" if is_member else None,
        ),
    ),
    b"zset": ValueType(
        b"ZCARD",
        "member",
        Paging(("Member", "Score"), _range(b"ZRANGE", b"WITHSCORES"), _sorted_set_items, has_offsets=True),
        Editing(
            read=lambda key, member: (b"ZSCORE", key, member),
            write=lambda key, member, score: (b"ZADD", key, b"XX", score.strip(), member),
            delete=lambda key, member: [(b"ZREM", key, member)],
            parse=_score,
        ),
    ),
    b"stream": ValueType(
        b"XLEN",
        "entry",
        Paging(
            ("ID", "Fields"),
            lambda key, cursor, count: (b"XRANGE", key, cursor, b"+", b"COUNT", b"%d" % (count + 1)),
            _stream_items,
        ),
        Editing(
            read=lambda key, entry_id: (b"XRANGE", key, entry_id, entry_id, b"COUNT", b"1"),
            delete=lambda key, entry_id: [(b"XDEL", key, entry_id)],
            parse=lambda entries: _entry_text(entries[0][1]) if entries else None,
        ),
    ),
    **{data_type.value_class.type_name: _of_data_type(data_type) for data_type in DATA_TYPES},
}
"""By the name that TYPE replies with."""
