"""The module value `ReJSON-RL`, which holds one string: JSON text in version 3, and CBOR in version 4 (Redis 8.8).

The CBOR reader is our own because RESTORE must accept the same payloads forever, and no tag but those of typed arrays.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import msgspec

from redraft.datatypes.json.document import Document
from redraft.datatypes.json.text import LARGE_BYTES, MAX_DOCUMENT_BYTES, parse, tree_bytes
from redraft.rdb import module_items, module_values
from redraft.rdb.contents import ModuleContent
from redraft.rdb.errors import PayloadError
from redraft.rdb.module_values import PREFIX_BYTES, ModuleType
from redraft.rdb.reader import Reader

TYPE_NAME = Document.type_name.decode()
TEXT_VERSION = 3
CBOR_VERSION = 4
TEXT_PREFIX = module_values.prefix(TYPE_NAME, TEXT_VERSION)
_MAX_DEPTH = 128
_BFLOAT16_ARRAY = 65536
_SIMPLE = {20: False, 21: True, 22: None}


@dataclass(frozen=True, slots=True)
class JsonContent(ModuleContent):
    """The text of a JSON document, which may be invalid."""

    text: bytes

    def canonical(self) -> object:
        return self.text

    def encode(self) -> bytes:
        return TEXT_PREFIX + module_items.string(self.text) + module_items.END

    def display(self) -> bytes:
        return self.text

    def write_commands(self, key: bytes) -> Iterator[tuple[bytes, ...]]:
        yield b"JSON.SET", key, b"$", self.text


def content_of(document: Document) -> JsonContent:
    """The content of a document."""
    return JsonContent(document.text())


def value_of(content: JsonContent) -> Document:
    """Build a document. Raises CommandError for invalid JSON."""
    return Document(parse(content.text).text)


def restored_bytes(body: bytes, size: int) -> int | None:
    """The size of the tree that validates a large encoded document, which has `size` bytes once it is decompressed."""
    if size <= LARGE_BYTES:
        return None
    if body.startswith(TEXT_PREFIX) and size <= MAX_DOCUMENT_BYTES:
        return tree_bytes(_read(Reader(body[PREFIX_BYTES:]), TEXT_VERSION).text)
    return size * tree_bytes(b"[]")  # each byte of CBOR may be a container


def _read(reader: Reader, version: int) -> JsonContent:
    """Decode a value after its type id, without validating the text. Raises PayloadError."""
    items = module_items.ItemReader(reader)
    data = items.string()
    items.end()
    return JsonContent(data if version == TEXT_VERSION else msgspec.json.encode(_item(Reader(data), 0)))


RDB_TYPE = ModuleType(TYPE_NAME, (TEXT_VERSION, CBOR_VERSION), _read)


def _item(reader: Reader, depth: int) -> Any:
    """Read a CBOR data item of definite length (RFC 8949)."""
    major, info = divmod(reader.byte(), 32)
    if info > 27 or (depth >= _MAX_DEPTH and major in (4, 5, 6)):
        raise PayloadError("a JSON value has an unsupported CBOR item")
    head = reader.take(1 << info - 24) if info >= 24 else b""
    number = int.from_bytes(head) if head else info
    if major <= 1:
        return -1 - number if major else number
    if major == 3:
        try:
            return reader.take(number).decode()
        except UnicodeError:
            raise PayloadError("a JSON string is not UTF-8") from None
    if major == 4:
        return [_item(reader, depth + 1) for _ in range(number)]
    if major == 5:
        return {_name(_item(reader, depth + 1)): _item(reader, depth + 1) for _ in range(number)}
    if major == 6:
        return _typed_array(number, reader)
    if major == 7 and info > 24:
        return _finite(struct.unpack(">" + "efd"[info - 25], head))[0]
    if major == 7 and info in _SIMPLE:
        return _SIMPLE[info]
    raise PayloadError("a JSON value has an unsupported CBOR item")


def _name(item: Any) -> str:
    if not isinstance(item, str):
        raise PayloadError("the name of a JSON member is not a string")
    return item


def _finite(numbers: tuple[Any, ...]) -> list[Any]:
    if not all(map(math.isfinite, numbers)):
        raise PayloadError("a JSON number is not finite")
    return list(numbers)


def _typed_array(tag: int, reader: Reader) -> list[Any]:
    """Read the byte string of a typed array (RFC 8746), whose tag has the bits 010, float, signed, little endian, and
    two for the size."""
    major, info = divmod(reader.byte(), 32)
    if major != 2 or info > 27:
        raise PayloadError("a typed array is not a byte string")
    data = reader.take(int.from_bytes(reader.take(1 << info - 24)) if info >= 24 else info)
    if tag == _BFLOAT16_ARRAY and len(data) % 2 == 0:
        return _finite(
            struct.unpack(f"<{len(data) // 2}f", b"".join(b"\0\0" + data[at : at + 2] for at in range(0, len(data), 2)))
        )
    code = ("BHIQ", "bhiq", "efd ", "    ")[tag >> 3 & 3][tag & 3]
    if tag >> 5 != 2 or code == " " or len(data) % struct.calcsize("<" + code):
        raise PayloadError("a JSON value has an unsupported CBOR tag")
    return _finite(struct.unpack(f"{'<' if tag & 4 else '>'}{len(data) // struct.calcsize('<' + code)}{code}", data))
