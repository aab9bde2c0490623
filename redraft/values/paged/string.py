"""A large string as a tree of chunks of one length, so that a small change rewrites one of them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, ClassVar, Self, TypeGuard

from redraft.values import codec
from redraft.values.btree.kinds import STRINGS
from redraft.values.btree.paged import Paged, TreeOpener
from redraft.values.btree.store import PageStore
from redraft.values.btree.tree import Tree
from redraft.values.value import Payload, StringValue

PAGES_PER_CHUNK = 4
"""A string is mostly read whole, so its pages are larger."""


class PagedString(Paged):
    """Has the methods of a `bytearray` that the commands on parts of a string use, and those of a `Value`."""

    __slots__ = ("_chunks", "_length", "chunk_bytes", "counted_bytes", "is_raw")

    type_name: ClassVar[bytes] = b"string"
    tag: ClassVar[int] = codec.TAG_STRING
    plain_member_bytes = 0

    def __init__(self, chunks: Tree[bytes], chunk_bytes: int, length: int, *, is_raw: bool) -> None:
        self._chunks, self.chunk_bytes, self._length = chunks, chunk_bytes, length
        self.is_raw = is_raw
        """Whether its plain form is a `bytearray`."""
        self.counted_bytes = 0

    def __len__(self) -> int:
        return self._length

    def __bytes__(self) -> bytes:
        return b"".join(self._chunks)

    def __getitem__(self, at: Any) -> Any:
        size = self.chunk_bytes
        if type(at) is int:
            return self._chunks[at // size][at % size]
        start, stop, _ = at.indices(self._length)
        if start >= stop:
            return b""
        if stop - start <= size - start % size:
            return self._chunks[start // size][start % size : start % size + stop - start]
        return b"".join(self._chunks[start // size : (stop - 1) // size + 1])[start % size :][: stop - start]

    def __setitem__(self, at: Any, data: Any) -> None:
        """Overwrite from a position up to the length. Data beyond the end is appended."""
        start, data = (at, bytes((data,))) if type(at) is int else (at.start, data)
        chunks, size, rest = self._chunks, self.chunk_bytes, memoryview(data)
        self._length = max(self._length, start + len(data))
        number, offset = divmod(start, size)
        while rest:
            part, rest = rest[: size - offset], rest[size - offset :]
            if number < len(chunks):
                old = chunks[number]
                chunks[number] = b"".join([old[:offset], part, old[offset + len(part) :]])
            else:
                chunks.append(bytes(part))
            number, offset = number + 1, 0

    def equals(self, data: bytes) -> bool:
        """Compare with a string, reading only up to the first difference."""
        size, chunks = self.chunk_bytes, enumerate(self._chunks)
        return len(data) == self._length and all(data.startswith(chunk, number * size) for number, chunk in chunks)

    def extend(self, data: StringValue) -> None:
        """Append data."""
        self[self._length :] = data

    # The `Value` protocol.

    def freeze(self) -> Self:
        return self.copy()

    def pieces(self) -> Iterator[bytes]:
        return iter(self._chunks)

    def copy(self) -> Self:
        return type(self)(self._chunks.share(), self.chunk_bytes, self._length, is_raw=self.is_raw)

    @classmethod
    def decode(cls, payload: Payload) -> Self:
        raise AssertionError("a string's record decodes to its plain form")

    def encoding(self) -> bytes:
        return b"raw"

    def allocations(self) -> int:
        return 1

    # The form.

    @classmethod
    def of_plain(cls, value: StringValue, store: PageStore) -> Self:
        paged = cls(Tree(store, STRINGS), PAGES_PER_CHUNK * store.cache.page_bytes, 0, is_raw=type(value) is bytearray)
        paged.extend(value)
        return paged

    def to_plain(self) -> StringValue:
        return bytearray(bytes(self)) if self.is_raw else bytes(self)

    def trees(self) -> list[Tree[Any]]:
        return [self._chunks]

    def state(self) -> list[Any]:
        return [self.chunk_bytes, self._length, self.is_raw]

    @classmethod
    def restore(cls, state: list[Any], open_tree: TreeOpener) -> Self:
        return cls(open_tree(Tree, STRINGS), state[0], state[1], is_raw=state[2])

    def check(self) -> None:
        super().check()
        assert len(self._chunks) == -(-self._length // self.chunk_bytes)


AnyString = bytes | bytearray | PagedString


def is_raw(value: object) -> TypeGuard[bytearray | PagedString]:
    """Whether a value is a string that has been modified in place."""
    return value.is_raw if isinstance(value, PagedString) else isinstance(value, bytearray)
