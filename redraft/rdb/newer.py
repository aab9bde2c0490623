"""Value encodings of Redis 7.2 to 8.8, for import. RESTORE rejects them, as Redis 7.0 does.

redraft has no TTLs on hash fields: expired fields are dropped and the others become persistent.

```
hash with TTLs       minimum expiry (8 bytes); count; per field: 0 or (expiry - minimum + 1), field, value
listpack with TTLs   minimum expiry (8 bytes); a listpack of field, value, 0 or expiry, …
```
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.common.integers import parse_int64
from redraft.rdb import decode, listpack, stream, types
from redraft.rdb.contents import Content, HashContent, SetContent
from redraft.rdb.errors import PayloadError
from redraft.rdb.reader import Reader
from redraft.rdb.stream import TIME_BYTES

WITH_TTLS = (types.HASH_VALKEY, types.HASH_WITH_TTLS, types.HASH_LISTPACK_WITH_TTLS)


def decode_any(body: bytes, now_ms: int) -> Content:
    """Decode a value of any supported version, starting at its type byte. A hash is empty if all its fields have
    expired. Raises PayloadError."""
    read = _READERS.get(body[0])
    return decode.decode(body) if read is None else read(Reader(body[1:]), now_ms)


def _set_packed(reader: Reader, _now_ms: int) -> Content:
    members = listpack.read(reader.string())
    decode.validate_members(members, distinct=True)
    return SetContent(members)


def _stream(version: int) -> Callable[[Reader, int], Content]:
    return lambda reader, _now_ms: stream.read_version(reader, version)


def _hash(reader: Reader, now_ms: int) -> Content:
    first_ms = read_time(reader)
    return unexpired([read_ttl_field(reader, first_ms) for _ in range(reader.length())], now_ms)


def _hash_packed(reader: Reader, now_ms: int) -> Content:
    reader.take(TIME_BYTES)
    flat = listpack.read(reader.string())
    times = [parse_int64(each) for each in flat[2::3]]
    if len(flat) % 3 or None in times:
        raise PayloadError("missing or invalid hash field TTL")
    return unexpired(list(zip(times, flat[::3], flat[1::3], strict=True)), now_ms)  # type: ignore[arg-type]


def _valkey_hash(reader: Reader, now_ms: int) -> Content:
    return unexpired([read_valkey_field(reader) for _ in range(reader.length())], now_ms)


def read_valkey_field(reader: Reader) -> tuple[int, bytes, bytes]:
    """Read a Valkey hash field as (expiry time or -1, name, value)."""
    field, value = reader.string(), reader.string()
    return int.from_bytes(reader.take(TIME_BYTES), "little", signed=True), field, value


def read_time(reader: Reader) -> int:
    """Read a timestamp in milliseconds."""
    return int.from_bytes(reader.take(TIME_BYTES), "little")


def read_ttl_field(reader: Reader, first_ms: int) -> tuple[int, bytes, bytes]:
    """Read a hash field as (expiry time or 0, name, value)."""
    later_ms = reader.length()
    return later_ms and first_ms + later_ms - 1, reader.string(), reader.string()


def unexpired(fields: list[tuple[int, bytes, bytes]], now_ms: int) -> HashContent:
    """Build a hash from the fields that have not expired."""
    decode.validate_members([field for _, field, _ in fields], distinct=True)
    kept = [(field, value) for time_ms, field, value in fields if not 0 < time_ms <= now_ms]
    return HashContent([field for field, _ in kept], [value for _, value in kept])


_READERS: dict[int, Callable[[Reader, int], Content]] = {
    types.SET_LISTPACK: _set_packed,
    types.STREAM_LISTPACKS_3: _stream(3),
    types.STREAM_LISTPACKS_4: _stream(4),
    types.STREAM_LISTPACKS_5: _stream(5),
    types.HASH_VALKEY: _valkey_hash,
    types.HASH_WITH_TTLS: _hash,
    types.HASH_LISTPACK_WITH_TTLS: _hash_packed,
}
