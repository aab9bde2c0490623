"""The interface through which a flush writes to the image."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Protocol


class RecordWriter(Protocol):
    """The destination of a flush. Keys arrive in strictly ascending order."""

    def put(self, key: bytes, value: bytes) -> None:
        """Write a record."""

    def put_all(self, keys: list[bytes], values: list[bytes]) -> None:
        """Write several records."""
        for key, value in zip(keys, values, strict=True):
            self.put(key, value)

    def put_pieces(self, key: bytes, pieces: Iterable[bytes]) -> Iterator[None]:
        """Write a record that is the concatenation of `pieces`, yielding after each piece."""
        value = bytearray()
        for piece in pieces:
            value += piece
            yield
        self.put(key, bytes(value))

    def delete(self, key: bytes) -> None:
        """Delete a record, which need not exist."""
