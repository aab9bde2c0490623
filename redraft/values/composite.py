"""A value that consists of a small header and a fixed number of sequences of byte strings, its *items*.

A type in `datatypes` that derives from `Composite` only decides what its header and items mean. It gets the rest from
here: its record, snapshots, memory accounting, migration in portions, and a paged form (`values.paged.composite`).

A sequence is an `ItemList` in a small value, and a `Tree` in a paged one. The type uses only the methods that both
have (`Items`), so its code is the same for both forms. A write replaces whole items, so an item should have at most a
few kilobytes. Unlike pages, items are replicated state: the same commands must produce the same items everywhere.

The payload of a record is a series of parts (`values.parts`). The first has the header and the length of each sequence.
The others are arrays of items, in order.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from functools import partial
from itertools import pairwise
from types import GenericAlias
from typing import Any, ClassVar, Protocol, Self, cast, overload

import msgspec

from redraft.errors import CorruptDataError
from redraft.values.parts import part, parts
from redraft.values.sizes import bytes_for_length, list_bytes, strings_bytes
from redraft.values.value import Payload, Undo

PIECE_ITEMS, PIECE_BYTES = 1024, 64 << 10
"""A part of a record ends when it reaches either limit."""
BASE_BYTES = 256
"""About the memory of a value and its header."""


_decode_items = msgspec.msgpack.Decoder(list[bytes]).decode


class Items(Protocol):
    """A sequence of a `Composite`. Positions must be valid, and slices have no step.

    In a sorted sequence, every item begins with a key that is no prefix of another item's key. Only `add` and `extend`
    may add items to it, and a replaced item must keep its key.
    """

    def __len__(self) -> int: ...
    def __iter__(self) -> Iterator[bytes]: ...
    @overload
    def __getitem__(self, at: int, /) -> bytes: ...
    @overload
    def __getitem__(self, at: slice, /) -> list[bytes]: ...
    def __setitem__(self, position: int, item: bytes, /) -> None: ...
    def extend(self, items: Iterable[bytes], /) -> None: ...
    def insert_all(self, position: int, items: Sequence[bytes], /) -> None: ...
    def delete(self, start: int, stop: int, /) -> None: ...

    def modify(self, position: int, change: Callable[..., bytes], /, *arguments: Any) -> None:
        """Replace an item by `change(item, *arguments)`. In a tree, this is faster than a read and a write."""

    def runs(self, start: int, stop: int, /, *, backwards: bool = False) -> Iterator[Sequence[bytes]]:
        """Yield the items at the positions [`start`, `stop`) in ascending runs, whose lengths differ between replicas.
        A scan that uses this does not displace the cached pages."""

    def share(self) -> Self:
        """A snapshot that shares the items."""

    def rank(self, key: bytes, /) -> int:
        """The number of a sorted sequence's items that are below a key."""

    def add(self, item: bytes, /) -> None:
        """Insert an item with a new key into a sorted sequence."""


class ItemList(list[bytes]):
    """The plain form of `Items`. Only those methods keep `items_bytes` right."""

    __slots__ = ("items_bytes",)

    def __init__(self, items: Iterable[bytes] = (), items_bytes: int | None = None) -> None:
        super().__init__(items)
        self.items_bytes = strings_bytes(self) if items_bytes is None else items_bytes
        """The memory of the items."""

    def __setitem__(self, position: Any, item: Any) -> None:
        if len(item) != len(self[position]):
            self.items_bytes += bytes_for_length(len(item)) - bytes_for_length(len(self[position]))
        list.__setitem__(self, position, item)

    def modify(self, position: int, change: Callable[..., bytes], *arguments: Any) -> None:
        old = self[position]
        new = change(old, *arguments)
        if len(new) == len(old):
            list.__setitem__(self, position, new)
        else:
            self[position] = new

    def extend(self, items: Iterable[bytes]) -> None:
        self.insert_all(len(self), list(items))

    def insert_all(self, position: int, items: Sequence[bytes]) -> None:
        self.items_bytes += strings_bytes(items)
        list.__setitem__(self, slice(position, position), items)

    def delete(self, start: int, stop: int) -> None:
        self.items_bytes -= strings_bytes(self[start:stop])
        del self[start:stop]

    def runs(self, start: int, stop: int, *, backwards: bool = False) -> Iterator[Sequence[bytes]]:
        if start < stop:
            yield self[start:stop]

    def share(self) -> Self:
        return cast(Self, ItemList(self, self.items_bytes))  # not the subclass that tracks changes

    def rank(self, key: bytes) -> int:
        return bisect_left(self, key)

    def add(self, item: bytes) -> None:
        self.insert_all(self.rank(item), [item])


class Composite[Header: msgspec.Struct]:
    """The base class of such types, which implements `Divisible`. A subclass adds no instance attributes.

    While a value migrates, it may have its header but only some of its items. No command sees it in that state. The
    methods here must work in it, so they do not check the items against the header.
    """

    __slots__ = ("counted_bytes", "header", "sequences")

    type_name: ClassVar[bytes]
    tag: ClassVar[int]
    header_class: ClassVar[type[Any]]
    """A `msgspec.Struct` with `array_like`. A write may assign its fields, whose values must be immutable. It is part
    of the image format, so it may grow only at its end."""
    is_sorted: ClassVar[tuple[bool, ...]] = (False,)
    """For each sequence, whether it is sorted."""
    plain_class: ClassVar[type[Composite[Any]]]
    """The type itself. Unlike `type(value)`, this is never its paged form."""
    _decode_first_part: ClassVar[Callable[[Payload], tuple[Any, list[int]]]]

    def __init_subclass__(cls) -> None:
        if "tag" in vars(cls):
            cls.plain_class = cls
            first_part = GenericAlias(tuple, (cls.header_class, list[int]))
            cls._decode_first_part = msgspec.msgpack.Decoder(first_part).decode

    def __init__(self, header: Header, sequences: Sequence[Items] = ()) -> None:
        """Without `sequences`, they are all empty."""
        self.header = header
        self.sequences: tuple[Items, ...] = tuple(sequences or [ItemList() for _ in self.is_sorted])
        self.counted_bytes = 0

    def __len__(self) -> int:
        """The number of items in all sequences."""
        return sum(map(len, self.sequences))

    def __bool__(self) -> bool:
        return True

    def header_bytes(self) -> int:
        """The memory of what the header refers to. Override this if that can be more than a few numbers."""
        return 0

    def min_dump_bytes(self) -> int:
        """At most the size of a DUMP payload. Override this if that can exceed a quarter of the value's memory."""
        return 0

    # The `Value` protocol.

    def copy(self) -> Self:
        return type(self)(copy(self.header), [items.share() for items in self.sequences])

    def freeze(self) -> Self:
        return self.copy()

    def pieces(self) -> Iterator[bytes]:
        yield part((self.header, [len(items) for items in self.sequences]))
        for items in self.sequences:
            piece, size = [], 0
            for item in items:
                piece.append(item)
                size += len(item)
                if size >= PIECE_BYTES or len(piece) >= PIECE_ITEMS:
                    yield part(piece)
                    piece, size = [], 0
            if piece:
                yield part(piece)

    @classmethod
    def decode(cls, payload: Payload) -> Self:
        bodies = parts(payload, 0)
        try:
            header, lengths = cls._decode_first_part(next(bodies, b""))
            sequences = [ItemList() for _ in cls.is_sorted]
            for items, length in zip(sequences, lengths, strict=True):
                while len(items) < length:
                    items.extend(_decode_items(next(bodies, b"")))
        except (msgspec.DecodeError, ValueError) as error:
            raise CorruptDataError(f"a value of the type {cls.type_name.decode()} is corrupt: {error}") from error
        if next(bodies, None) is not None or list(map(len, sequences)) != lengths:
            raise CorruptDataError(f"a value of the type {cls.type_name.decode()} has too many items")
        return cls(header, sequences)

    @classmethod
    def decoded_bytes(cls, payload: Payload) -> int:
        """About the `memory_bytes` of the decoded value (`values.record_sizes`)."""
        bodies = parts(payload, 0)
        try:
            header, _ = cls._decode_first_part(next(bodies, b""))
            items_bytes = sum([strings_bytes(items) + 8 * len(items) for items in map(_decode_items, bodies)])
        except msgspec.DecodeError as error:
            raise CorruptDataError(f"a value of the type {cls.type_name.decode()} is corrupt: {error}") from error
        return cls(header).memory_bytes() + items_bytes

    def encoding(self) -> bytes:
        return b"raw"

    def memory_bytes(self) -> int:
        lists = cast(tuple[ItemList, ...], self.sequences)
        return BASE_BYTES + self.header_bytes() + sum([list_bytes(items) + items.items_bytes for items in lists])

    def allocations(self) -> int:
        return 1

    def release(self, count: int) -> int:
        items = max(self.sequences, key=len)
        freed = min(count, len(items))
        items.delete(len(items) - freed, len(items))
        return freed

    def check(self) -> None:
        lists = cast(tuple[ItemList, ...], self.sequences)
        for items, is_sorted in zip(lists, self.is_sorted, strict=True):
            assert items.items_bytes == strings_bytes(items)
            assert not is_sorted or all(before < after for before, after in pairwise(items))

    def begin_tracking(self) -> Undo:
        """Implements `Trackable`. The sequences record their own changes, so this saves only the header."""
        return partial(setattr, self, "header", copy(self.header))

    # The `Divisible` protocol. Positions count through all sequences, and every portion has the header.

    def portion(self, start: int, end: int) -> Composite[Header]:
        sequences = []
        for items in self.sequences:
            sequences.append(ItemList(items[max(0, start) : max(0, end)]))
            start, end = start - len(items), end - len(items)
        return self.plain_class(copy(self.header), sequences)

    def join(self, other: Composite[Header]) -> None:
        for items, following in zip(self.sequences, other.sequences, strict=True):
            items.extend(following)
