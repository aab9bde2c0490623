"""The record format of the log store.

```
E group(8) index(8)  →  term(8) kind(1) data crc(4)   an entry
H group(8)           →  msgpack HardState             term, vote, commit
S group(8)           →  msgpack SnapshotMeta          the log start: the last compacted entry
```

Numbers are big endian, so key order is log order.

Each entry has a CRC-32 of its key, term, kind and data. RocksDB verifies WAL blocks individually, so after a
misdirected write it can silently join fragments of different entries. The `HAS_CHECKSUM` bit of the kind marks the
checksum, which entries of directory format 1 lack. Corruption can clear that bit, so an entry without a checksum is
corrupt if its predecessor has one.

From format 3, the `IS_SIDELOADED` bit means that the record holds a pointer instead of the data (`sideloaded`).

The `H` and `S` records are msgpack arrays with one extra element: a CRC-32 of the key and all preceding bytes. Older
versions ignore that element, and their own records, which lack it, are accepted. Corruption that shortens the array
leaves trailing bytes, which fail to decode. Adding a field to either struct requires a new directory format.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import cache
from zlib import crc32

import anycrc
import msgspec

from redraft.errors import CorruptDataError
from redraft.ids import GroupId, Index, Term
from redraft.raft.messages import Entry, EntryKind, HardState, SnapshotMeta

ENTRY_HEAD = struct.Struct(">QB")
"""Term and kind, before an entry's data."""
HAS_CHECKSUM = 0x80
IS_SIDELOADED = 0x40
CHECKSUM_BYTES = 4
LONG_BYTES = 2048
"""Length from which anycrc computes the same checksum faster than zlib; ten times faster for large entries."""
_long_crc = anycrc.Model("CRC32").calc

EntryEncoder = Callable[[bytes, Entry], bytes]
PointerReader = Callable[[bytes], bytes]
"""Reads the payload that a sideload pointer refers to. Raises CorruptDataError, StorageError."""

_encode = msgspec.msgpack.Encoder().encode
_FIXARRAY = 0x90
_CHECKSUM_HEAD = b"\xc4\x04"
"""The msgpack header of a binary string of `CHECKSUM_BYTES`."""


@cache
def state_key(kind: bytes, group: GroupId) -> bytes:
    """The key of a group's record `H` or `S`."""
    return kind + group.to_bytes(8, "big")


def entry_key(group: GroupId, index: int) -> bytes:
    """The key of an entry."""
    return b"E" + group.to_bytes(8, "big") + index.to_bytes(8, "big")


def parse_entry_key(key: bytes) -> tuple[GroupId, Index]:
    """Parse an entry key into its group and index."""
    return GroupId(int.from_bytes(key[1:9], "big")), Index(int.from_bytes(key[9:], "big"))


def crc_of(data: bytes, before: int = 0) -> int:
    """Return the CRC-32 of `data`, continuing from the running checksum `before`."""
    return (crc32 if len(data) < LONG_BYTES else _long_crc)(data, before)


def state_record(group: GroupId, state: HardState | SnapshotMeta) -> tuple[bytes, bytes]:
    """The key and the checksummed record of a group's hard state or log start."""
    key, array = state_key(b"H" if isinstance(state, HardState) else b"S", group), _encode(state)
    body = b"%c%b%b" % (array[0] + 1, array[1:], _CHECKSUM_HEAD)
    return key, body + crc32(key + body).to_bytes(CHECKSUM_BYTES)


def decode_state[State: (HardState, SnapshotMeta)](key: bytes, record: bytes, kind: type[State]) -> State:
    """The hard state or log start stored under `key`. Raises CorruptDataError."""
    prefix = f"group {parse_entry_key(key)[0]}'s record {key[:1].decode()} is corrupt"
    try:
        state = msgspec.msgpack.decode(record, type=kind)
    except msgspec.MsgspecError as error:
        raise CorruptDataError(f"{prefix}: {error}") from error
    is_checksummed = record[0] > _FIXARRAY + len(kind.__struct_fields__)
    if is_checksummed and crc32(key + record[:-CHECKSUM_BYTES]) != int.from_bytes(record[-CHECKSUM_BYTES:]):
        raise CorruptDataError(f"{prefix}: checksum mismatch")
    return state


def check_record(key: bytes, record: bytes) -> None:
    """Verify the checksum of a record of any type. Raises CorruptDataError."""
    if key[:1] == b"H":
        decode_state(key, record, HardState)
    elif key[:1] == b"S":
        decode_state(key, record, SnapshotMeta)
    else:
        check_entry(key, record)


def encode_entry(key: bytes, entry: Entry) -> bytes:
    """Encode the checksummed record for the entry stored under `key`."""
    head = ENTRY_HEAD.pack(entry.term, entry.kind | HAS_CHECKSUM)
    return b"".join((head, entry.data, crc_of(entry.data, crc32(key + head)).to_bytes(CHECKSUM_BYTES)))


def encode_sideloaded(key: bytes, entry: Entry, pointer: bytes) -> bytes:
    """Encode the record of an entry whose payload is sideloaded at `pointer`."""
    record = ENTRY_HEAD.pack(entry.term, entry.kind | HAS_CHECKSUM | IS_SIDELOADED) + pointer
    return record + crc32(key + record).to_bytes(CHECKSUM_BYTES)


def maybe_pointer(record: bytes) -> bytes | None:
    """The pointer in the record of a sideloaded entry; None for any other record."""
    is_sideloaded = has_checksum(record) and record[ENTRY_HEAD.size - 1] & IS_SIDELOADED
    return record[ENTRY_HEAD.size : -CHECKSUM_BYTES] if is_sideloaded else None


def encode_old_entry(key: bytes, entry: Entry) -> bytes:
    """The record of an entry without a checksum, which older versions can read."""
    return ENTRY_HEAD.pack(entry.term, entry.kind) + entry.data


def has_checksum(record: bytes) -> bool:
    """Whether an entry's record has the `HAS_CHECKSUM` bit."""
    return len(record) >= ENTRY_HEAD.size and record[ENTRY_HEAD.size - 1] >= HAS_CHECKSUM


def check_entry(key: bytes, record: bytes, *, needs_checksum: bool = False) -> None:
    """Compare an entry's record with its checksum, if it has one. Raises CorruptDataError."""
    if has_checksum(record):
        checksum = crc32(memoryview(record)[:-CHECKSUM_BYTES], crc32(key))
        if checksum != int.from_bytes(record[-CHECKSUM_BYTES:]):
            raise _corrupt_entry(key, "checksum mismatch")
    elif needs_checksum:
        raise _corrupt_entry(key, "its checksum is missing")


def decode_entry(key: bytes, record: bytes, read: PointerReader, *, needs_checksum: bool = False) -> Entry:
    """Verify and decode the entry stored under `key`. Raises CorruptDataError, StorageError."""
    check_entry(key, record, needs_checksum=needs_checksum)
    try:
        term, kind = ENTRY_HEAD.unpack_from(record)
        data = record[ENTRY_HEAD.size : -CHECKSUM_BYTES if kind & HAS_CHECKSUM else None]
        kind &= ~HAS_CHECKSUM
        if kind & IS_SIDELOADED and has_checksum(record):
            kind, data = kind & ~IS_SIDELOADED, read(data)
        return Entry(parse_entry_key(key)[1], Term(term), EntryKind(kind), data)
    except (struct.error, ValueError, CorruptDataError) as error:
        raise _corrupt_entry(key, str(error)) from error


def _corrupt_entry(key: bytes, reason: str) -> CorruptDataError:
    group, index = parse_entry_key(key)
    return CorruptDataError(f"reading the log: group {group}'s entry {index} is corrupt ({reason})")
