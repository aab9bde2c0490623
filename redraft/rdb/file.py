"""Streaming reader for RDB files, as produced by SAVE or a full sync (Redis: rdb.c).

```
header     "REDIS" and a 4-digit version, or "VALKEY" and 3 digits
records    an opcode and its data (`FileReader.records`); for a key: value type, name, value
0xff       since version 5 followed by the CRC-64 of all preceding bytes, little endian; 0 if disabled
```

A key may be preceded by its expiry time and LRU or LFU data. Memory use is one buffer plus the current record, or one
part of a large collection (`rdb.parts`).

A file of any version is read up to the first record of an unknown type (`rdb.dialects`).

The caller supplies the read function. Input is untrusted; every error is a `FileError` with a byte offset.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from redraft.rdb import hash_templates, module_values, search_module, types
from redraft.rdb.contents import Content
from redraft.rdb.crc64 import crc64
from redraft.rdb.dialects import BITMAPS_VERSION, REDIS_8_10_VERSION, dialect_of
from redraft.rdb.encode import encode
from redraft.rdb.errors import PayloadError
from redraft.rdb.extent import EXTENTS, MEMBERS
from redraft.rdb.parts import read_parts
from redraft.rdb.reader import Reader
from redraft.rdb.skipping import (
    KEY_METADATA,
    module_items,
    read_module_type,
    skip_key_metadata,
    skip_module_items,
)
from redraft.rdb.stream import TIME_BYTES

MAGIC = b"REDIS"
VALKEY = b"VALKEY"
"""The magic string of Valkey 9. Earlier versions use Redis's."""
HEADER_BYTES = 9
MAGICS = (MAGIC, VALKEY)
CHECKSUM_SINCE = 5
CHUNK_BYTES = 1 << 20
LARGE_BYTES = 256 * 1024
"""Collections larger than this are read in parts."""
OMITTED = b"redraft-omitted-"
"""With a `formats.Feature`, the name of an AUX record that counts the keys that an export wrote without it."""
UNEXPECTED_EOF = "unexpected end of file"
STRING_MAX = 512 << 20
"""Maximum string length in Redis and redraft."""

NO_EVICT, HASH_TEMPLATE = 241, 242
INLINE_COMMAND_VALKEY = 242
SLOT_INFO, LIBRARY, LIBRARY_PRE_GA, MODULE = 244, 245, 246, 247
HASH_TTLS_PRE_GA = (22, 23)
IDLE, FREQUENCY, AUX, SIZES, EXPIRES_MS, EXPIRES, DATABASE, END = range(248, 256)


class FileError(PayloadError):
    """An error in an RDB file, with its byte offset."""

    def __init__(self, offset: int, what: str) -> None:
        super().__init__(f"at byte {offset}: {what}")
        self.offset = offset


class Database(NamedTuple):
    """A SELECTDB record: the following keys belong to this database."""

    number: int


class AuxField(NamedTuple):
    """An AUX record: metadata such as `redis-ver` or `ctime`."""

    name: bytes
    text: bytes


class Library(NamedTuple):
    """The source code of a function library."""

    code: bytes


class Key(NamedTuple):
    """A key and its still encoded value, starting with the type byte."""

    name: bytes
    deadline_ms: int | None
    body: bytes


@dataclass(frozen=True, slots=True)
class LargeKey:
    """A key whose value is read lazily. `parts` is valid only until the next record is requested."""

    name: bytes
    deadline_ms: int | None
    kind: int
    parts: Iterator[Content]


class UnsupportedKey(NamedTuple):
    """A key of a type that redraft lacks. Its value was skipped."""

    name: bytes
    deadline_ms: int | None
    type_name: str


class ModuleMetadata(NamedTuple):
    """Module data outside any key. It was skipped."""

    type_name: str


class SearchIndexes(NamedTuple):
    """The index definitions of RediSearch."""

    indexes: list[search_module.SourceIndex]


Record = Database | AuxField | Library | Key | LargeKey | UnsupportedKey | ModuleMetadata | SearchIndexes


class FileReader(Reader):
    """Reads an RDB file sequentially. `read(count)` must return up to `count` bytes, or none at end of file."""

    __slots__ = (
        "_before", "_crc", "_dialect", "_extents", "_parts_started", "_read", "_templates", "has_checksum",
        "record_offset", "version",
    )  # fmt: skip

    def __init__(self, read: Callable[[int], bytes]) -> None:
        """Read the header. Raises FileError."""
        super().__init__(b"")
        self._read = read
        self._before = 0
        """The file offset of the start of the buffer."""
        self._crc = 0
        """The CRC-64 of the bytes that were read and dropped from the buffer."""
        self._parts_started = False
        """Whether the caller has started to consume the current large value."""
        self.record_offset = 0
        """Where the latest record begins, with its expiry time. Small keys of Redis's core types do not update it."""
        self.has_checksum = False
        """Whether the file has a checksum; known once its end was read."""
        with_version = self._read_checked(lambda: self.take(HEADER_BYTES))
        magic = next(filter(with_version.startswith, MAGICS), b"")
        if not magic or not with_version[len(magic) :].isdigit():
            raise FileError(0, "not an RDB file")
        self.version = int(with_version[len(magic) :])
        """The version of the file's RDB format."""
        self._dialect = dialect_of(self.version)
        if self._dialect.is_valkey != (magic == VALKEY):
            raise FileError(len(magic), f"{magic.decode().capitalize()} has no RDB version {self.version}")
        self._extents = {kind: extent for kind, extent in EXTENTS.items() if kind in self._dialect.readable}
        self._templates = hash_templates.Templates()

    @property
    def offset(self) -> int:
        """The number of bytes consumed."""
        return self._before + self._at

    def take(self, count: int) -> bytes:
        """Consume `count` bytes, refilling the buffer as needed."""
        if count > STRING_MAX:
            raise PayloadError(f"string of {count} bytes exceeds the maximum length")
        while self._at + count > len(self._data):
            if not self._fetch(self._at + count - len(self._data)):
                raise PayloadError(UNEXPECTED_EOF)
        return super().take(count)

    def string(self) -> bytes:
        """Read a string, refilling the buffer as needed."""
        if self.is_done():
            self._fetch(1)
        return super().string()

    def _fetch(self, count: int) -> bool:
        """Read more into the buffer, and drop what was consumed. Returns whether the file had more."""
        more = self._read(max(count, CHUNK_BYTES))
        gone, self._data = self._data[: self._at], self._data[self._at :] + more
        self._crc = crc64(gone, self._crc)
        self._before += self._at
        self._at = 0
        return bool(more)

    def _read_checked(self, read: Callable[[], bytes]) -> bytes:
        """Call `read`, converting PayloadError to a FileError at the current offset."""
        offset = self.offset
        try:
            return read()
        except PayloadError as error:
            raise FileError(offset, str(error)) from error

    def records(self) -> Iterator[Record]:
        """Yield all records, then verify the checksum. Raises FileError."""
        self.record_offset = self.offset
        try:
            while True:
                yield from self._small_keys()
                self.record_offset = self.offset
                kind, deadline_ms = self._kind()
                if kind == END:
                    self._check_end()
                    return
                if kind in self._extents:
                    key = self._key(kind, deadline_ms)
                    yield key
                    if isinstance(key, LargeKey):
                        self._skip_value(kind, key.parts)
                elif kind in self._dialect.readable:
                    yield self._template_key(kind, deadline_ms)
                elif kind == HASH_TEMPLATE and self._is_redis_since(REDIS_8_10_VERSION):
                    self._templates.read_template(self)
                elif kind in self._dialect.skippable:
                    yield self._skippable_key(kind, deadline_ms)
                elif kind == MODULE:
                    yield self._module_metadata()
                elif kind == DATABASE:
                    yield Database(self.length())
                elif kind == AUX:
                    yield AuxField(self.string(), self.string())
                elif kind == LIBRARY:
                    yield Library(self.string())
                elif kind in (SIZES, SLOT_INFO):
                    for _ in range(2 if kind == SIZES else 3):
                        self.length()
                else:
                    raise PayloadError(self._unsupported_message(kind))
        except FileError:
            raise
        except PayloadError as error:
            raise FileError(self.record_offset, str(error)) from error

    def _small_keys(self) -> Iterator[Key]:
        """Yield consecutive keys that lie entirely in the buffer. This fast path covers most of a file and is four
        times as fast as `_key`."""
        data, at, extents = self._data, self._at, self._extents
        size = len(data)
        try:
            while True:
                deadline_ms = None
                kind = data[at]
                if kind == EXPIRES_MS:
                    deadline_ms = int.from_bytes(data[at + 1 : at + 9], "little", signed=True)
                    at += 9
                    kind = data[at]
                ends = extents.get(kind)
                head = data[at + 1]
                if ends is None or head >= 0x40:
                    return
                begin = at + 2 + head
                end = ends(data, begin)
                if end > size or end - begin > LARGE_BYTES:
                    return
                key = Key(data[at + 2 : begin], deadline_ms, _KINDS[kind] + data[begin:end])
                self._at = at = end
                yield key
        except IndexError:
            return

    def _kind(self) -> tuple[int, int | None]:
        """Read a record's opcode and the expiry time that may precede it."""
        deadline_ms = None
        while True:
            kind = self.byte()
            if kind == EXPIRES_MS:
                deadline_ms = int.from_bytes(self.take(8), "little", signed=True)
            elif kind == EXPIRES:
                deadline_ms = int.from_bytes(self.take(4), "little", signed=True) * 1000
            elif kind == IDLE:
                self.length()
            elif kind == FREQUENCY:
                self.byte()
            elif kind == KEY_METADATA and not self._dialect.is_valkey:  # Valkey reuses this opcode
                skip_key_metadata(self)
            elif kind != NO_EVICT or not self._is_redis_since(BITMAPS_VERSION):  # redraft has no such flag
                return kind, deadline_ms

    def _is_redis_since(self, version: int) -> bool:
        return self.version >= version and not self._dialect.is_valkey

    def _template_key(self, kind: int, deadline_ms: int | None) -> Key | LargeKey:
        """A hash that uses a template, as an ordinary hash."""
        name = self.string()
        content = self._templates.read_hash(self, kind)
        if sum(map(len, content.fields + content.values)) > LARGE_BYTES:
            return LargeKey(name, deadline_ms, types.HASH, content.split())
        return Key(name, deadline_ms, encode(content))

    def _key(self, kind: int, deadline_ms: int | None) -> Key | LargeKey:
        name = self.string()
        end = self._end_of_value(kind)
        if end is None:
            self._parts_started = False
            return LargeKey(name, deadline_ms, kind, self._parts(kind))
        value, self._at = self._data[self._at : end], end
        return Key(name, deadline_ms, _KINDS[kind] + value)

    def _module_metadata(self) -> ModuleMetadata | SearchIndexes:
        name, version = read_module_type(self)
        if name != search_module.TYPE_NAME:
            skip_module_items(self)
        elif (indexes := search_module.maybe_indexes(version, [*module_items(self)])) is not None:
            return SearchIndexes(indexes)
        return ModuleMetadata(name)

    def _skippable_key(self, kind: int, deadline_ms: int | None) -> Key | UnsupportedKey:
        """A key of a registered module type, in the encoding that this version writes, or a key that is skipped."""
        name = self.string()
        if len(self._data) - self._at < module_values.PREFIX_BYTES:
            self._fetch(module_values.PREFIX_BYTES)
        if module_values.maybe_type_of(_KINDS[kind] + self._data[self._at : self._at + module_values.PREFIX_BYTES]):
            return Key(name, deadline_ms, module_values.read(self).encode())
        return UnsupportedKey(name, deadline_ms, self._dialect.skippable[kind](self))

    def _skip_value(self, kind: int, parts: Iterator[Content]) -> None:
        """Skip the rest of a large value, which the caller may have partly consumed."""
        member = MEMBERS.get(kind)
        if self._parts_started or member is None:
            for _ in parts:
                pass
            return
        if kind == types.HASH_WITH_TTLS:
            self.take(TIME_BYTES)
        for _ in range(self.length()):
            while True:
                try:
                    end = member(self._data, self._at)
                except IndexError:
                    end = len(self._data) + 1
                if end <= len(self._data):
                    break
                if end > self._at + STRING_MAX or not self._fetch(end - len(self._data)):
                    raise PayloadError(UNEXPECTED_EOF)
            self._at = end

    def _parts(self, kind: int) -> Iterator[Content]:
        self._parts_started = True
        start_offset = self.offset
        try:
            yield from read_parts(self, kind)
        except PayloadError as error:
            raise FileError(start_offset, str(error)) from error

    def _end_of_value(self, kind: int) -> int | None:
        """Read the value that begins here into the buffer, and return where it ends; None if it is large."""
        ends = EXTENTS[kind]
        while True:
            data, at = self._data, self._at
            try:
                end = ends(data, at)
            except IndexError:
                end = len(data) + 1
            if end <= len(data):
                return end if end - at <= LARGE_BYTES else None
            if len(data) - at > LARGE_BYTES:
                return None
            if not self._fetch(1):
                raise PayloadError(UNEXPECTED_EOF)

    def _check_end(self) -> None:
        """Verify the checksum after the last record."""
        if self.version < CHECKSUM_SINCE:
            return
        crc = crc64(self._data[: self._at], self._crc)
        declared = int.from_bytes(self.take(8), "little")
        self.has_checksum = declared != 0
        if declared not in (0, crc):
            raise PayloadError("checksum mismatch: the file is corrupt")

    def _unsupported_message(self, kind: int) -> str:
        """Return the error message for an unsupported opcode."""
        is_valkey = self._dialect.is_valkey
        if kind == types.MODULE:
            return "this module value has an obsolete format that cannot be skipped"
        if kind == KEY_METADATA:  # only Valkey's files get here
            return (
                "the file was saved during a slot migration, so it may hold an incomplete copy;"
                " save it again afterwards"
            )
        if kind == INLINE_COMMAND_VALKEY and is_valkey:
            return "a replica received this file with commands among its keys; run BGSAVE there, and import that file"
        if kind in HASH_TTLS_PRE_GA and not is_valkey:
            return f"unknown record type {kind}, which only release candidates of Redis 7.4 wrote"
        if kind == LIBRARY_PRE_GA:
            return "unsupported function format from a release candidate of Redis 7.0"
        return f"unknown record type {kind} in RDB version {self.version}"


_KINDS = [bytes((kind,)) for kind in range(256)]
