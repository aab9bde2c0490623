"""Stream nodes as the items of a tree, sorted by their first id and weighed by their entries.

A leaf's record holds one string for each node (`btree.kinds`), so a read decodes only the node that it needs. The
string is a msgpack array: the node's header, its ids relative to the first, and its entries. If these all have the
node's field names, only their values are stored, field by field.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import repeat
from operator import attrgetter
from typing import Any

import msgspec

from redraft.errors import CorruptDataError
from redraft.values.btree.kinds import Kind, PackedStrings, pack_strings
from redraft.values.btree.page import Page
from redraft.values.btree.sorted_tree import SortedTree
from redraft.values.btree.tree import Path
from redraft.values.stream_node import ID_BYTES, MASK64, Fields, Node
from redraft.values.thresholds import Thresholds


class _StoredNode(msgspec.Struct, array_like=True):
    first: bytes
    last: bytes
    deleted: int
    size_bytes: int
    names: Fields
    milliseconds: list[int]
    sequences: list[int]
    columns: list[list[bytes]]
    entries: list[Fields]
    memory_bytes: int


_encode, _decode = msgspec.msgpack.Encoder().encode, msgspec.msgpack.Decoder(_StoredNode).decode


def encode_node(node: Node) -> bytes:
    """A node's string."""
    names, entries, first_ms = node.names, node.entries, node.first >> 64
    is_uniform = all(fields[::2] == names for fields in entries)
    return _encode(
        _StoredNode(
            node.first.to_bytes(ID_BYTES), node.last.to_bytes(ID_BYTES), node.deleted, node.size_bytes, names,
            [(number >> 64) - first_ms for number in node.ids], [number & MASK64 for number in node.ids],
            [*map(list, [*zip(*entries, strict=True)][1::2])] if is_uniform else [], [] if is_uniform else entries,
            node.memory_bytes,
        )
    )  # fmt: skip


def decode_node(data: bytes) -> Node:
    """The node's `memory_bytes` is that of the node that was encoded."""
    try:
        stored = _decode(data)
    except msgspec.DecodeError as error:
        raise CorruptDataError(f"a page has a corrupt stream node: {error}") from error
    node = Node.__new__(Node)
    node.epoch, node.names, node.memory_bytes = None, stored.names, stored.memory_bytes
    node.first, node.last = int.from_bytes(stored.first), int.from_bytes(stored.last)
    node.deleted, node.size_bytes, first_ms = stored.deleted, stored.size_bytes, node.first >> 64
    node.ids = [first_ms + ms << 64 | sequence for ms, sequence in zip(stored.milliseconds, stored.sequences)]  # noqa: B905
    fields = [each for name, values in zip(node.names, stored.columns, strict=False) for each in (repeat(name), values)]
    node.entries = list(zip(*fields, strict=False)) if fields else stored.entries
    return node


class _PackedNodes(Sequence[Node]):
    __slots__ = ("strings",)

    def __init__(self, strings: PackedStrings) -> None:
        self.strings = strings

    def __len__(self) -> int:
        return len(self.strings)

    def __getitem__(self, at: Any) -> Any:
        return (
            _recently_decoded(self.strings[at]) if type(at) is int else list(map(_recently_decoded, self.strings[at]))
        )

    def __iter__(self) -> Iterator[Node]:
        return iter(self[:])  # type: ignore[no-any-return]


_recent: list[tuple[bytes, Node]] = []
RECENT_NODES, MAX_RECENT_BYTES = 12, 64 << 10
"""Enough for XINFO STREAM, which reads the last node and the sample of `stream_radix`."""


def _recently_decoded(data: bytes) -> Node:
    """A command, and a consumer's next ones, look up many entries of the same few nodes."""
    for known, node in _recent:
        if known == data:
            return node
    node = decode_node(data)
    if len(data) <= MAX_RECENT_BYTES:
        _recent[:] = [(data, node), *_recent[: RECENT_NODES - 1]]
    return node


class _Nodes(Kind[Node]):
    is_sorted = True
    page_factor = 2
    live_factor = 0  # see `NodeTree`

    def __init__(self) -> None:
        self.key = lambda node: node.first.to_bytes(ID_BYTES)
        self.weight = lambda node: len(node.ids)
        self.own_size = attrgetter("size_bytes")

    def live_bytes(self, leaf: Page) -> int:
        return sum(map(_memory_of, leaf.content))

    def pack(self, items: Sequence[Node]) -> bytes:
        return items.strings.record if type(items) is _PackedNodes else pack_strings(list(map(encode_node, items)))

    def view(self, record: bytes, count: int) -> Sequence[Node]:
        return _PackedNodes(PackedStrings(record, count))

    def offset_of(self, items: Sequence[Node], key: bytes) -> int:
        if type(items) is not _PackedNodes:
            return super().offset_of(items, key)
        return sum([data[_FIRST_ID] < key for data in items.strings])


_FIRST_ID = slice(3, 3 + ID_BYTES)
"""Where a node's string has its first id: after the marks of the array and of a short binary string."""
_memory_of = attrgetter("memory_bytes")
NODES = _Nodes()


class NodeTree(SortedTree[Node]):
    """Measures a leaf after each change, since decoded entries take from one to thirty times their size in a record."""

    __slots__ = ()

    def try_append(self, number: int, fields: Fields, limits: Thresholds) -> bool:
        """Add an entry to the last node if it has room. The node is copied only once after each snapshot."""
        path, leaf, offset = self._own_path(-1)
        node: Node = leaf.content[offset]
        if not node.has_room(sum(map(len, fields)), limits):
            return False
        if node.epoch is not self._epoch:
            node = leaf.content[offset] = node.copy(self._epoch)
        old_size_bytes = node.size_bytes
        self.store.cache.charge(leaf, node.add(number, fields), is_live=True)
        SortedTree._on_changed(self, path, leaf, 0, node.size_bytes - old_size_bytes, 1)
        return True

    def _on_changed(
        self, path: Path, leaf: Page, count: int, size_bytes: int, weight: int, is_end: bool = False
    ) -> None:
        self.store.cache.measure_live(leaf, self.kind)
        super()._on_changed(path, leaf, count, size_bytes, weight, is_end)
