"""Redis's compressed chunks, which follow the paper "Gorilla: A Fast, Scalable, In-Memory Time Series Database".

The first sample is stored beside the bits. Bits are taken from the lowest of each byte, and numbers begin with their
lowest bit. Each further sample has two parts:

* The change of the interval between timestamps. Some ones, ended by a zero unless there are six, select the width of
  the signed number that follows (`_CHANGE_BITS`).
* The XOR of its value and the previous one. 0 means that they are equal. 1, 0 is followed by the bits of the previous
  *window*. 1, 1 is followed by a new window, as 5 bits of leading zeros and 6 of its width less one, and then its bits.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, NamedTuple

from redraft.datatypes.timeseries.chunks import MAX_MS, Samples
from redraft.rdb.errors import PayloadError

if TYPE_CHECKING:
    from redraft.datatypes.timeseries.columns import Array, Block

_CHANGE_BITS = (0, 5, 8, 11, 15, 32, 64)
_ONES = [(~bits & (bits + 1)).bit_length() - 1 for bits in range(64)]
"""The number of trailing ones of six bits."""
_SAMPLE_BITS = 6 + 64 + 13 + 64
_REFILL_BYTES = 64
_FIRST_ZEROS = 32
"""The leading and the trailing zeros of the window before the first."""
_CORRUPT = "a compressed chunk of a time series is corrupt"


class Chunk(NamedTuple):
    """The fields of a chunk, in the order of RDB files. Values are given by their bits. The last ones let Redis
    append."""

    size_bytes: int
    samples: int
    used_bits: int
    first_value: int
    first_ms: int
    last_ms: int
    last_interval_ms: int
    last_value: int
    leading_zeros: int
    trailing_zeros: int
    data: bytes


EMPTY = Chunk(8, 0, 0, 0, 0, 0, 0, 0, _FIRST_ZEROS, _FIRST_ZEROS, bytes(8))


def decode(chunk: Chunk) -> Samples:
    """The samples of a chunk, whose timestamps are not checked. Raises PayloadError."""
    if chunk.used_bits > 8 * len(chunk.data) or 2 * (chunk.samples - 1) > chunk.used_bits:
        raise PayloadError(_CORRUPT)
    if not chunk.samples:
        return [], []
    data = chunk.data
    time_ms = chunk.first_ms
    value = chunk.first_value
    times = [time_ms]
    values = [value]
    interval_ms = bits = available = position = width = mask = 0
    trailing = _FIRST_ZEROS
    remaining = chunk.samples - 1
    while remaining:
        if available < _SAMPLE_BITS:
            bits |= int.from_bytes(data[position : position + _REFILL_BYTES], "little") << available
            position += _REFILL_BYTES
            available += 8 * _REFILL_BYTES
        if not bits & 0xFF and interval_ms > 0:  # a run of equal values at equal intervals
            run = min(remaining, ((bits & -bits).bit_length() - 1 if bits else available) // 2)
            times += range(time_ms + interval_ms, time_ms + interval_ms * run + 1, interval_ms)
            values += [value] * run
            time_ms = times[-1]
            bits >>= 2 * run
            available -= 2 * run
            remaining -= run
            continue
        used = 1
        if bits & 1:
            ones = _ONES[bits & 63]
            size = _CHANGE_BITS[ones]
            used = min(ones + 1, 6)
            change = bits >> used & (1 << size) - 1
            interval_ms += change - (change >> size - 1 << size)
            used += size
        bits >>= used
        available -= used
        used = 1
        if bits & 1:
            used = 2
            if bits & 2:
                width = (bits >> 7 & 63) + 1
                trailing = 64 - width - (bits >> 2 & 31)
                if trailing < 0:
                    raise PayloadError(_CORRUPT)
                mask = (1 << width) - 1
                used = 13
            value ^= (bits >> used & mask) << trailing
            used += width
        bits >>= used
        available -= used
        time_ms += interval_ms
        times.append(time_ms)
        values.append(value)
        remaining -= 1
    if 8 * position - available > chunk.used_bits or time_ms > MAX_MS:
        raise PayloadError(_CORRUPT)
    return times, list(struct.unpack(f"<{len(values)}d", struct.pack(f"<{len(values)}Q", *values)))


def encode(block: Block) -> Chunk:
    """Compress at least one sample. One window serves all values, so that whole arrays can be encoded."""
    import numpy as np

    times = block.times
    values = np.ascontiguousarray(block.values).view(np.uint64)
    intervals = np.diff(times)
    changes = np.diff(intervals, prepend=0)
    magnitudes = np.where(changes < 0, ~changes, changes)
    ones = np.searchsorted([1 << size - 1 for size in _CHANGE_BITS[1:-1]], magnitudes, "right") + (changes != 0)
    differences = values[1:] ^ values[:-1]
    has_changed = differences != 0
    window = int(np.bitwise_or.reduce(differences, initial=0))
    leading = min(31, 64 - window.bit_length()) if window else _FIRST_ZEROS
    trailing = (window & -window).bit_length() - 1 if window else _FIRST_ZEROS
    width = 64 - leading - trailing

    fields = np.zeros((len(changes), 4), np.uint64)
    sizes = np.zeros((len(changes), 4), np.int64)
    fields[:, 0] = (1 << ones) - 1
    sizes[:, 0] = np.minimum(ones + 1, 6)
    masks = np.array([(1 << size) - 1 for size in _CHANGE_BITS], np.uint64)
    fields[:, 1] = changes.view(np.uint64) & masks[ones]
    sizes[:, 1] = np.array(_CHANGE_BITS)[ones]
    fields[:, 2] = has_changed
    sizes[:, 2] = 1 + has_changed
    if window:
        first = has_changed.argmax()
        fields[first, 2] = 3 | leading << 2 | width - 1 << 7
        sizes[first, 2] = 13
    fields[:, 3] = differences >> np.uint64(trailing)
    sizes[:, 3] = width * has_changed
    data = _packed(fields.ravel(), sizes.ravel())
    return Chunk(
        len(data), len(times), int(sizes.sum()), int(values[0]), int(times[0]), int(times[-1]),
        int(intervals[-1]) if len(intervals) else 0, int(values[-1]), leading, trailing, data,
    )  # fmt: skip


def _packed(fields: Array, sizes: Array) -> bytes:
    """Concatenate numbers of up to 64 bits, and pad them to whole words with at least one bit to spare."""
    import numpy as np

    starts = np.cumsum(sizes) - sizes
    count = int(sizes.sum()) // 64 + 1
    words = np.zeros(count + 1, "<u8")
    shifts = (starts & 63).astype(np.uint64)
    np.add.at(words, starts >> 6, fields << shifts)
    np.add.at(words, (starts >> 6) + 1, fields >> np.uint64(1) >> (np.uint64(63) - shifts))
    return words[:count].tobytes()
