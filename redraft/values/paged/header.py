"""The image record of a paged value, and the conversion of plain values.

The record has the tag `TAG_PAGED` and an optional deadline (`values.codec`). Its payload is a msgpack array: the tag of
the plain type, the value's `state`, and the root of each tree, or nil for an empty one. It is valid only in its image,
so it is never sent to another node or logged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, cast

import msgspec

from redraft.errors import CorruptDataError
from redraft.values import codec
from redraft.values.btree.kinds import Kind
from redraft.values.btree.paged import Paged
from redraft.values.btree.store import PageStore
from redraft.values.btree.tree import Root, Tree
from redraft.values.composite import Composite
from redraft.values.paged.composite import paged_class
from redraft.values.paged.hash import PagedExpiringHash, PagedHash
from redraft.values.paged.list import PagedList
from redraft.values.paged.set import PagedSet
from redraft.values.paged.sorted_set import PagedSortedSet
from redraft.values.paged.stream import PagedStream
from redraft.values.paged.string import PagedString
from redraft.values.value import AnyValue, Value

_TYPES = PagedString, PagedList, PagedHash, PagedExpiringHash, PagedSet, PagedSortedSet, PagedStream
_CLASSES: dict[int, type[Paged]] = {each.tag: each for each in _TYPES}
_decode = msgspec.msgpack.Decoder(tuple[int, Any, list[Root | None]]).decode


def _maybe_class(tag: int) -> type[Paged] | None:
    plain_class = codec.COLLECTIONS.get(tag, object)
    return paged_class(plain_class) if issubclass(plain_class, Composite) else _CLASSES.get(tag)


def maybe_paged(value: AnyValue, store: PageStore) -> Value | None:
    """The paged form of a plain value, or None if its type has none."""
    cls = _maybe_class(codec.TAG_STRING if isinstance(value, (bytes, bytearray)) else value.tag)
    return None if cls is None else cast(Value, cls.of_plain(value, store))


def roots_of(value: Paged) -> list[Root | None]:
    """The roots of a value's trees. All its pages must have numbers."""
    return [tree.stored_root() for tree in value.trees()]


def encode(value: Paged, deadline_ms: int | None) -> bytes:
    """A value's record. All its pages must have numbers."""
    payload = msgspec.msgpack.encode((cast(Value, value).tag, value.state(), roots_of(value)))
    return codec.header(codec.TAG_PAGED, deadline_ms) + payload


def is_header(record: bytes) -> bool:
    """Whether an image record is that of a paged value."""
    return bool(record) and record[0] & codec.TYPE_MASK == codec.TAG_PAGED


def decode(record: bytes, store: PageStore) -> tuple[AnyValue, int | None]:
    """Like `codec.decode`, for any record of the image that `store` reads. Raises CorruptDataError."""
    if not is_header(record):
        return codec.decode(record)
    try:
        tag, state, roots = _decode(codec.with_deadline(record, None)[1:])

        def open_tree[T: Tree[Any]](cls: Callable[..., T], kind: Kind[Any]) -> T:
            return cls(store, kind, roots.pop(0))

        if (paged := _maybe_class(tag)) is None:
            raise LookupError(f"the type {tag} has no paged form")
        return cast(Value, paged.restore(state, open_tree)), codec.deadline_of(record)
    except (msgspec.DecodeError, LookupError, TypeError) as error:
        raise CorruptDataError(f"the header of a large value is corrupt: {error}") from error


def verification(record: bytes, store: PageStore) -> Iterator[None]:
    """Read the pages of a header, one in each step. Raises CorruptDataError, StorageError."""
    for tree in cast(Paged, decode(record, store)[0]).trees():
        yield from tree.verification()
