"""What the RDB forms of these types have in common."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator
from hashlib import sha256
from typing import Any, ClassVar, Self

from redraft.commands.command import RefusedWriteError, UnknownGrowthError
from redraft.datatypes.probabilistic.bloom import BloomFilter
from redraft.datatypes.probabilistic.cuckoo import CuckooFilter
from redraft.rdb import module_items, module_values, payload
from redraft.rdb.contents import ModuleContent
from redraft.rdb.errors import PayloadError
from redraft.rdb.module_items import ItemReader
from redraft.rdb.reader import Reader
from redraft.values.composite import Composite

AnyFilter = BloomFilter | CuckooFilter

MAX_CHECKED_BYTES = 64 << 20
"""A payload that is larger when it is decompressed is not decoded before the node has found room for it."""


class ValueContent(ModuleContent):
    """A content that is simply the value. Two are equal if their encodings are."""

    __slots__ = ("value",)

    value_class: ClassVar[type[Composite[Any]]]
    version: ClassVar[int]
    """The version of the encoding."""

    def __init__(self, value: Any) -> None:
        self.value = value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ValueContent) and self.encode() == other.encode()

    def __hash__(self) -> int:
        return hash(self.encode())

    def __repr__(self) -> str:
        return f"{type(self).__name__}({sha256(self.encode()).hexdigest()})"

    @staticmethod
    @abstractmethod
    def decode_items(items: ItemReader) -> Composite[Any]:
        """Read a value, up to the end marker. Raises PayloadError."""

    @abstractmethod
    def encode_items(self) -> Iterator[bytes]:
        """The items that `decode_items` reads."""

    @classmethod
    def read(cls, reader: Reader, version: int) -> Self:
        """Decode a value after its type id. Raises PayloadError."""
        items = ItemReader(reader)
        value = cls.decode_items(items)
        items.end()
        return cls(value)

    def encode(self) -> bytes:
        prefix = module_values.prefix(self.value_class.type_name.decode(), self.version)
        return b"".join([prefix, *self.encode_items(), module_items.END])

    def canonical(self) -> object:
        return repr(self)

    def display(self) -> bytes:
        return repr(self.value.header).removeprefix("Header").strip("()").encode()

    def write_commands(self, key: bytes) -> Iterator[tuple[bytes, ...]]:
        yield b"RESTORE", key, b"0", payload.dump(self), b"REPLACE"


def value_of(content: ValueContent) -> Any:
    """The plain value of a content."""
    return content.value.portion(0, len(content.value))


def restored_bytes(body: bytes, size: int) -> int:
    """What RESTORE allocates for a payload that has `size` bytes when it is decompressed. Raises RefusedWriteError if
    the payload is malformed, and UnknownGrowthError if it is a filter that grows steeply or is too large to tell."""
    if size > MAX_CHECKED_BYTES:
        raise UnknownGrowthError(size)
    try:
        content = payload.load(body)
    except PayloadError as error:
        raise RefusedWriteError(f"ERR {error}") from None
    if isinstance(content, ValueContent) and isinstance(content.value, AnyFilter) and content.value.grows_steeply:
        raise UnknownGrowthError(size)
    return size


def require(condition: object, what: str) -> None:
    """Raise PayloadError unless a part of a value is valid."""
    if not condition:
        raise PayloadError(f"a filter or sketch has an invalid {what}")
