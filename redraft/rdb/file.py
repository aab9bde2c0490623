"""Whole files of RDB, as SAVE writes them and a replica is sent them: one record after the other (Redis: rdb.c).

```
"REDIS" and 4 digits       the version; or "VALKEY" and 3
records                    a byte that says of what kind (`FileReader.records`); of a key that is its value's type, and
                           its name and value follow
0xff, since version 5      8 bytes: CRC-64 of all before, little endian; 0: none was made
```

Before a key may stand when it expires, and how it was used of late. A file is read in chunks: what is in memory is a
chunk and the record that is being read, and of a large collection a part (`rdb.parts`).

Sans IO: the caller supplies the function that reads. Nothing that is read is trusted; all errors are a `FileError` that
says where.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from redraft.rdb import types
from redraft.rdb.contents import Content
from redraft.rdb.crc64 import crc64
from redraft.rdb.errors import PayloadError
from redraft.rdb.extent import EXTENTS, MEMBERS
from redraft.rdb.parts import read_parts
from redraft.rdb.reader import Reader
from redraft.rdb.skipping import KEY_METADATA, SKIPPABLE, skip_key_metadata, skip_module_data
from redraft.rdb.stream import TIME_BYTES

MAGIC = b"REDIS"
VALKEY = b"VALKEY"
"""Begins the files of Valkey 9; earlier ones begin as those of Redis."""
HEADER_BYTES = 9
VERSIONS = {MAGIC: 14, VALKEY: 80}
"""The last ones that are known: those of Redis 8.8, whose newest types are not read (`types`), and of Valkey 9."""
CHECKSUM_SINCE = 5
CHUNK_BYTES = 1 << 20
LARGE_BYTES = 256 * 1024
"""A collection that takes more is read in parts."""
EARLY = "the file ends early"
STRING_MAX = 512 << 20
"""No string of Redis or redraft is longer."""

SLOT_INFO, LIBRARY, LIBRARY_OF_CANDIDATE, MODULE = 244, 245, 246, 247
IDLE, FREQUENCY, NOTE, SIZES, EXPIRES_MS, EXPIRES, DATABASE, END = range(248, 256)


class FileError(PayloadError):
    """What is wrong with a file, and at which byte."""

    def __init__(self, offset: int, what: str) -> None:
        super().__init__(f"at byte {offset}: {what}")
        self.offset = offset


class Database(NamedTuple):
    """The keys that follow are of this database."""

    number: int


class Note(NamedTuple):
    """What the server that wrote the file tells of itself (`redis-ver`, `ctime`, …)."""

    name: bytes
    text: bytes


class Library(NamedTuple):
    """The code of a library of functions."""

    code: bytes


class Key(NamedTuple):
    """A key, and its value as it stands in the file: the type's byte and what follows."""

    name: bytes
    deadline_ms: int | None
    body: bytes


@dataclass(frozen=True, slots=True)
class LargeKey:
    """A key whose value is read while its parts are taken, which is before the next record is."""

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
    """Module data outside any key, such as index definitions. It was skipped."""

    type_name: str


Record = Database | Note | Library | Key | LargeKey | UnsupportedKey | ModuleMetadata


class FileReader(Reader):
    """A file from its beginning. `read(count)` answers the next bytes, at most so many, and none at its end."""

    __slots__ = ("_before", "_crc", "_extents", "_has_parts_taken", "_read", "has_checksum", "now_ms", "version")

    def __init__(self, read: Callable[[int], bytes], now_ms: int) -> None:
        """`now_ms` decides which fields of hashes have expired (see `rdb.newer`). Raises FileError."""
        super().__init__(b"")
        self._read = read
        self._before = 0
        """How many bytes of the file came before the buffer."""
        self._crc = 0
        """The CRC-64 of the bytes that were read and dropped from the buffer."""
        self.now_ms = now_ms
        self._has_parts_taken = False
        """Whether somebody has begun to read the present large value."""
        self.has_checksum = False
        """Whether the file has a checksum; known once its end was read."""
        with_version = self._whole(lambda: self.take(HEADER_BYTES))
        magic = next(filter(with_version.startswith, VERSIONS), b"")
        if not magic or not with_version[len(magic) :].isdigit():
            raise FileError(0, "this is no file of RDB")
        self.version = int(with_version[len(magic) :])
        """The version of the file's RDB format."""
        most = VERSIONS[magic]
        if self.version > most:
            raise FileError(len(magic), f"the file is of version {self.version}, and {most} is the last one known")
        self._extents = EXTENTS if magic == VALKEY else _EXTENTS_OF_REDIS

    @property
    def offset(self) -> int:
        """How many bytes were read."""
        return self._before + self._at

    def take(self, count: int) -> bytes:
        """The next `count` bytes."""
        if count > STRING_MAX:
            raise PayloadError(f"a string of {count} bytes is longer than any can be")
        while self._at + count > len(self._data):
            if not self._fetch(self._at + count - len(self._data)):
                raise PayloadError(EARLY)
        return super().take(count)

    def string(self) -> bytes:
        """A string."""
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

    def _whole(self, read: Callable[[], bytes]) -> bytes:
        """Read something that is small. Raises FileError."""
        offset = self.offset
        try:
            return read()
        except PayloadError as error:
            raise FileError(offset, str(error)) from error

    def records(self) -> Iterator[Record]:
        """All records up to the end, whose checksum is looked at. Raises FileError."""
        began = self.offset
        try:
            while True:
                yield from self._small_keys()
                began = self.offset
                kind, deadline_ms = self._kind()
                if kind == END:
                    self._check_end()
                    return
                if kind in self._extents:
                    key = self._key(kind, deadline_ms)
                    yield key
                    if isinstance(key, LargeKey):
                        self._pass_over(kind, key.parts)
                elif kind in SKIPPABLE:
                    yield UnsupportedKey(self.string(), deadline_ms, SKIPPABLE[kind](self))
                elif kind == MODULE:
                    yield ModuleMetadata(skip_module_data(self))
                elif kind == DATABASE:
                    yield Database(self.length())
                elif kind == NOTE:
                    yield Note(self.string(), self.string())
                elif kind == LIBRARY:
                    yield Library(self.string())
                elif kind in (SIZES, SLOT_INFO):
                    for _ in range(2 if kind == SIZES else 3):
                        self.length()
                else:
                    raise PayloadError(_refusal(kind))
        except FileError:
            raise
        except PayloadError as error:
            raise FileError(began, str(error)) from error

    def _small_keys(self) -> Iterator[Key]:
        """The keys that come next, as long as they are wholly in the buffer: nearly all of a file. What is left to
        `_key` takes four times as long."""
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
        """A record's first byte, and the deadline that may stand before a key's."""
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
            elif kind == KEY_METADATA and self._extents is _EXTENTS_OF_REDIS:  # Valkey uses the opcode otherwise
                skip_key_metadata(self)
            else:
                return kind, deadline_ms

    def _key(self, kind: int, deadline_ms: int | None) -> Key | LargeKey:
        name = self.string()
        end = self._end_of_value(kind)
        if end is None:
            self._has_parts_taken = False
            return LargeKey(name, deadline_ms, kind, self._parts(kind))
        value, self._at = self._data[self._at : end], end
        return Key(name, deadline_ms, _KINDS[kind] + value)

    def _pass_over(self, kind: int, parts: Iterator[Content]) -> None:
        """Go to the end of a large value, whether or not the caller has taken some of its parts."""
        member = MEMBERS.get(kind)
        if self._has_parts_taken or member is None:
            for _ in parts:
                pass
            return
        if kind == types.HASH_WITH_TIMES:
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
                    raise PayloadError(EARLY)
            self._at = end

    def _parts(self, kind: int) -> Iterator[Content]:
        self._has_parts_taken = True
        began = self.offset
        try:
            yield from read_parts(self, kind, self.now_ms)
        except PayloadError as error:
            raise FileError(began, str(error)) from error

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
                raise PayloadError(EARLY)

    def _check_end(self) -> None:
        """Verify the checksum behind the last record."""
        if self.version < CHECKSUM_SINCE:
            return
        crc = crc64(self._data[: self._at], self._crc)
        told = int.from_bytes(self.take(8), "little")
        self.has_checksum = told != 0
        if told not in (0, crc):
            raise PayloadError("the checksum is wrong: the file is damaged somewhere before")


_EXTENTS_OF_REDIS = {kind: extent for kind, extent in EXTENTS.items() if kind != types.HASH_OF_VALKEY}
"""In files of Redis, the type number of Valkey's hash meant something else (in release candidates of 7.4)."""
_KINDS = [bytes((kind,)) for kind in range(256)]


def _refusal(kind: int) -> str:
    """Why a record is not read."""
    if kind == types.MODULE:
        return "this module value has an obsolete format that cannot be skipped"
    if kind == LIBRARY_OF_CANDIDATE:
        return "these are functions as only a release candidate of Redis 7.0 wrote them"
    return f"a record is of the unknown kind {kind}"
