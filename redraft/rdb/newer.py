"""Values as Redis 7.2 to 8.8 write them into files. RESTORE takes none of them, nor does it in Redis 7.0.

Fields of a hash may have a time to live of their own there. In redraft they have none: a field whose time is over is
left out, and the others stay for good.

```
hash with times      8 bytes: the first time; a count; for each field: 0 or its time less the first and plus 1, the
                     field, its value
packed, with times   8 bytes: the first time; a listpack: field, value, 0 or its time, …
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

WITH_TIMES = (types.HASH_OF_VALKEY, types.HASH_WITH_TIMES, types.HASH_LISTPACK_WITH_TIMES)


def decode_any(body: bytes, now_ms: int) -> Content:
    """The contents of a value that begins with its type, whichever version wrote it. A hash whose fields are all over
    is empty. Raises PayloadError."""
    read = _READERS.get(body[0])
    return decode.decode(body) if read is None else read(Reader(body[1:]), now_ms)


def _set_packed(reader: Reader, _now_ms: int) -> Content:
    members = listpack.read(reader.string())
    decode.demand(members, distinct=True)
    return SetContent(members)


def _stream(form: int) -> Callable[[Reader, int], Content]:
    return lambda reader, _now_ms: stream.read_form(reader, form)


def _hash(reader: Reader, now_ms: int) -> Content:
    first_ms = read_time(reader)
    return unexpired([timed_field(reader, first_ms) for _ in range(reader.length())], now_ms)


def _hash_packed(reader: Reader, now_ms: int) -> Content:
    reader.take(TIME_BYTES)
    flat = listpack.read(reader.string())
    times = [parse_int64(each) for each in flat[2::3]]
    if len(flat) % 3 or None in times:
        raise PayloadError("a field has no time to live")
    return unexpired(list(zip(times, flat[::3], flat[1::3], strict=True)), now_ms)  # type: ignore[arg-type]


def _hash_of_valkey(reader: Reader, now_ms: int) -> Content:
    return unexpired([field_of_valkey(reader) for _ in range(reader.length())], now_ms)


def field_of_valkey(reader: Reader) -> tuple[int, bytes, bytes]:
    """A field: its time (-1 if it has none), its name and its value."""
    field, value = reader.string(), reader.string()
    return int.from_bytes(reader.take(TIME_BYTES), "little", signed=True), field, value


def read_time(reader: Reader) -> int:
    """A time in milliseconds."""
    return int.from_bytes(reader.take(TIME_BYTES), "little")


def timed_field(reader: Reader, first_ms: int) -> tuple[int, bytes, bytes]:
    """A field: its time or 0, its name and its value."""
    later_ms = reader.length()
    return later_ms and first_ms + later_ms - 1, reader.string(), reader.string()


def unexpired(fields: list[tuple[int, bytes, bytes]], now_ms: int) -> HashContent:
    """The fields whose time is not over."""
    decode.demand([field for _, field, _ in fields], distinct=True)
    kept = [(field, value) for time_ms, field, value in fields if not 0 < time_ms <= now_ms]
    return HashContent([field for field, _ in kept], [value for _, value in kept])


_READERS: dict[int, Callable[[Reader, int], Content]] = {
    types.SET_LISTPACK: _set_packed,
    types.STREAM_LISTPACKS_3: _stream(3),
    types.STREAM_LISTPACKS_4: _stream(4),
    types.STREAM_LISTPACKS_5: _stream(5),
    types.HASH_OF_VALKEY: _hash_of_valkey,
    types.HASH_WITH_TIMES: _hash,
    types.HASH_LISTPACK_WITH_TIMES: _hash_packed,
}
