"""The values of Redis modules in RDB files and DUMP payloads, such as documents and Bloom filters.

Such a value starts with the type byte `MODULE_2` and a 64-bit type id, which encodes the name of its type and the
version of its encoding. The rest is known only to the type, so each package of `datatypes` registers a `ModuleType`.
A value of an unregistered type can be skipped (`rdb.skipping`), but not read.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from redraft.rdb import types
from redraft.rdb.contents import ModuleContent
from redraft.rdb.errors import PayloadError
from redraft.rdb.reader import Reader
from redraft.rdb.skipping import module_type_id, read_module_type
from redraft.rdb.writer import length

PREFIX_BYTES = 10
"""The size of the type byte and the encoded type id."""


@dataclass(frozen=True)
class ModuleType:
    """How to decode the values of one type. Its `ModuleContent` encodes them."""

    name: str
    """The nine characters that TYPE replies."""
    versions: tuple[int, ...]
    """The versions of the encoding that `read` accepts."""
    read: Callable[[Reader, int], ModuleContent]
    """Decodes what follows the type id, given the version. Raises PayloadError."""


_BY_PREFIX: dict[bytes, ModuleType] = {}


def prefix(name: str, version: int) -> bytes:
    """The first `PREFIX_BYTES` of an encoded value."""
    return bytes((types.MODULE_2,)) + length(module_type_id(name, version))


def register(module_type: ModuleType) -> None:
    """Make the values of a type readable."""
    for version in module_type.versions:
        _BY_PREFIX[prefix(module_type.name, version)] = module_type


def maybe_type_of(body: bytes) -> ModuleType | None:
    """The registered type of an encoded value, of which the first `PREFIX_BYTES` suffice."""
    return _BY_PREFIX.get(body[:PREFIX_BYTES])


def type_name(body: bytes) -> str:
    """What TYPE replies for an encoded value of any supported type."""
    module_type = maybe_type_of(body)
    return types.NAMES[body[0]] if module_type is None else module_type.name


def read(reader: Reader) -> ModuleContent:
    """Decode a value after its type byte. Raises PayloadError."""
    name, version = read_module_type(reader)
    module_type = _BY_PREFIX.get(prefix(name, version))
    if module_type is None:
        raise PayloadError("unknown value type")
    return module_type.read(reader, version)
