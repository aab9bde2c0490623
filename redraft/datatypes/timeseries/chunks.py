"""The stored forms of samples. Both are part of the image format.

*Raw* samples have 16 bytes each: the timestamp and the value, in little-endian order.

A *chunk* has up to `MAX_SAMPLES`. It begins with its first timestamp in big-endian order, so chunks sort by time. Then
come its last timestamp and its *shape*: the number of samples, and two format characters of `struct`. The first is for
the array of the differences between timestamps, which is left out if they are all equal. The second is for the array of
values, and names the narrowest type that holds them exactly. Unlike Redis's compression, this is decoded by whole
arrays (`columns`).
"""

from __future__ import annotations

import math
import struct
from collections.abc import Sequence
from contextlib import suppress
from itertools import accumulate
from operator import sub

MAX_SAMPLES = 256
MAX_MS = (1 << 63) - 1
"""The highest timestamp."""
RAW = struct.Struct("<qd")
HEAD_BYTES = 20
SHAPE = slice(16, HEAD_BYTES)
REGULAR = "x"
"""The format character of timestamps at equal intervals."""

Sample = tuple[int, float]
Samples = tuple[list[int], list[float]]
"""Ascending timestamps, and their values."""

_HEAD = struct.Struct(">QQH2s")
_DIFFERENCE_CODES = (("B", 1 << 8), ("H", 1 << 16), ("I", 1 << 32), ("q", 1 << 63))
_INTEGER_CODES = (("b", 1 << 7), ("h", 1 << 15), ("i", 1 << 31))


def canonical(value: float) -> float:
    """A value, or the one stored NaN for any NaN. Processors differ in the sign of those that they compute."""
    return math.nan if math.isnan(value) else value


def pack_raw(times: Sequence[int], values: Sequence[float]) -> bytes:
    """Encode samples in the raw form."""
    return b"".join(map(RAW.pack, times, values))


def unpack_raw(data: bytes) -> Samples:
    """Decode raw samples."""
    count = len(data) // 8
    return list(struct.unpack(f"<{count}q", data)[::2]), list(struct.unpack(f"<{count}d", data)[1::2])


def key_of(time_ms: int) -> bytes:
    """The start of a chunk that begins at a timestamp, which may be `MAX_MS + 1`."""
    return time_ms.to_bytes(8)


def first_ms(chunk: bytes) -> int:
    """A chunk's first timestamp."""
    return int.from_bytes(chunk[:8])


def last_ms(chunk: bytes) -> int:
    """A chunk's last timestamp."""
    return int.from_bytes(chunk[8:16])


def count_of(chunk: bytes) -> int:
    """The number of a chunk's samples."""
    return int.from_bytes(chunk[16:18])


def parse_shape(shape: bytes) -> tuple[int, str, str]:
    """The number of samples and the two format characters."""
    return int.from_bytes(shape[:2]), chr(shape[2]), chr(shape[3])


def pack(times: Sequence[int], values: Sequence[float], *, compresses: bool) -> bytes:
    """Encode at least one sample as a chunk.

    >>> unpack(chunk := pack([10, 20, 30], [1.0, -2.0, 3.0], compresses=True)), len(chunk) - HEAD_BYTES
    (([10, 20, 30], [1.0, -2.0, 3.0]), 3)
    """
    count = len(times)
    differences = list(map(sub, times[1:], times))
    if compresses and len(set(differences)) <= 1:
        time_code = REGULAR
        packed_times = b""
    else:
        largest = max(differences, default=0) if compresses else MAX_MS
        time_code = next(code for code, limit in _DIFFERENCE_CODES if largest < limit)
        packed_times = struct.pack(f"<{count}{time_code}", 0, *differences)
    doubles = struct.pack(f"<{count}d", *values)
    value_code, packed_values = _narrowed(values, doubles) if compresses else ("d", doubles)
    return _HEAD.pack(times[0], times[-1], count, (time_code + value_code).encode()) + packed_times + packed_values


def _narrowed(values: Sequence[float], doubles: bytes) -> tuple[str, bytes]:
    """The narrowest exact form of some values, given their form as doubles. Comparing bytes keeps the sign of 0."""
    count = len(values)
    if all(map(float.is_integer, values)):
        integers = list(map(int, values))
        largest = max(max(integers), ~min(integers))
        for code, limit in _INTEGER_CODES:
            if largest < limit and struct.pack(f"<{count}d", *integers) == doubles:
                return code, struct.pack(f"<{count}{code}", *integers)
    with suppress(OverflowError):
        singles = struct.pack(f"<{count}f", *values)
        if struct.pack(f"<{count}d", *struct.unpack(f"<{count}f", singles)) == doubles:
            return "f", singles
    return "d", doubles


def unpack(chunk: bytes) -> Samples:
    """Decode a chunk."""
    first, last, _, _ = _HEAD.unpack_from(chunk)
    count, time_code, value_code = parse_shape(chunk[SHAPE])
    if time_code == REGULAR:
        times = list(range(first, last + 1, (last - first) // (count - 1))) if count > 1 else [first]
    else:
        times = list(accumulate(struct.unpack_from(f"<{count}{time_code}", chunk, HEAD_BYTES)[1:], initial=first))
    value_format = f"<{count}{value_code}"
    return times, list(map(float, struct.unpack_from(value_format, chunk, len(chunk) - struct.calcsize(value_format))))
