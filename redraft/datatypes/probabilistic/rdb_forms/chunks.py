"""The form of a filter in SCANDUMP and LOADCHUNK: a header, and then the arrays of its layers in chunks.

A *cursor* is one more than the number of the arrays' bytes that have been dumped. The header comes with the cursor 1,
and each chunk with the cursor that follows it. No chunk spans two layers.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator
from typing import Any, ClassVar, NamedTuple

from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.rdb_forms.content import ValueContent

HEADER_CURSOR = 1
DUMPED_BYTES, IMPORTED_BYTES = 16 << 20, 1 << 20
"""The size of a chunk in a reply, as in Redis, and in an import."""


class Span(NamedTuple):
    """Some bytes of a filter's blocks."""

    address: int
    size_bytes: int


class ChunkedContent(ValueContent):
    """The content of a filter. `split` divides it into parts that each have one cursor."""

    __slots__ = ("_part",)

    load_command: ClassVar[bytes]

    def __init__(self, value: Any, part: tuple[int, bytes] | None = None) -> None:
        super().__init__(value)
        self._part = part

    @abstractmethod
    def header_chunk(self) -> bytes:
        """What SCANDUMP returns first."""

    @abstractmethod
    def arrays(self) -> list[Span]:
        """The array of each layer."""

    def maybe_rest_of_layer(self, cursor: int) -> Span | None:
        """The bytes from a cursor to the end of its layer, or None if it is outside the filter."""
        offset = cursor - HEADER_CURSOR
        for address, size_bytes in self.arrays():
            if 0 <= offset < size_bytes:
                return Span(address + offset, size_bytes - offset)
            offset -= size_bytes
        return None

    def maybe_chunk(self, cursor: int, max_bytes: int = DUMPED_BYTES) -> tuple[int, bytes] | None:
        """The next cursor and the chunk that it comes with, or None at the end. The first cursor is 0."""
        if cursor == 0:
            return HEADER_CURSOR, self.header_chunk()
        if (rest := self.maybe_rest_of_layer(cursor)) is None:
            return None
        data = blocks.read(self.value.sequences[0], rest.address, min(rest.size_bytes, max_bytes))
        return cursor + len(data), data

    def _chunks(self) -> Iterator[tuple[int, bytes]]:
        cursor = 0
        while (chunk := self.maybe_chunk(cursor, IMPORTED_BYTES)) is not None:
            yield chunk
            cursor = chunk[0]

    def split(self) -> Iterator[ChunkedContent]:
        return (type(self)(self.value, chunk) for chunk in self._chunks())

    def write_commands(self, key: bytes) -> Iterator[tuple[bytes, ...]]:
        for cursor, data in self._chunks() if self._part is None else [self._part]:
            yield self.load_command, key, b"%d" % cursor, data
