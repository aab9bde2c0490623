"""The encodings inside SST files. Functions raise IndexError for incomplete input, and ValueError for invalid input.

Source: RocksDB's `util/coding.h` and `table/block_based/block_builder.cc`, and Snappy's `format_description.txt`.
"""

from __future__ import annotations

from collections.abc import Iterator

MALFORMED = (IndexError, ValueError)
Pairs = list[tuple[bytes, bytes]]
_FIRST_RESTART = bytes(4)
"""Follows a block's last entry. No entry starts like this, since keys are not empty."""


def varint(data: bytes, at: int) -> tuple[int, int]:
    """A variable-length integer, and the offset after it."""
    if (number := data[at]) < 0x80:
        return number, at + 1
    number = 0
    for place in range(10):
        number |= (data[at + place] & 0x7F) << 7 * place
        if data[at + place] < 0x80:
            return number, at + place + 1
    raise ValueError("a varint is too long")


def encode_varint(number: int) -> bytes:
    """The inverse of `varint`."""
    return bytes((number,)) if number < 0x80 else bytes((number & 0x7F | 0x80,)) + encode_varint(number >> 7)


def string(data: bytes, at: int) -> tuple[bytes, int]:
    """A string with a length prefix, and the offset after it."""
    size, at = varint(data, at)
    if at + size > len(data):
        raise IndexError(at + size)
    return data[at : at + size], at + size


def block_entries(data: bytes) -> tuple[Pairs, int]:
    """The keys and values of the block that `data` starts with, and the block's size."""
    pairs: Pairs = []
    key, at = b"", 0
    while not data.startswith(_FIRST_RESTART, at):
        shared, at = varint(data, at)
        own, at = varint(data, at)
        size, at = varint(data, at)
        if shared > len(key):
            raise ValueError("a key shares more bytes than its predecessor has")
        key = key[:shared] + data[at : at + own]
        at += own + size
        pairs.append((key, data[at - size : at]))
    # The offsets of the restart points follow, and then their count. Each later offset exceeds its own position.
    for count in range(1, len(pairs) + 1):
        if (end := at + 4 * count + 4) > len(data):
            raise IndexError(end)
        if int.from_bytes(data[end - 4 : end], "little") == count:
            return pairs, end
    raise ValueError("a block has no restart count")


def index_entries(block: bytes, stride: int = 1) -> Iterator[tuple[bytes, int, int]]:
    """The separator key, offset and size of every `stride`-th data block, from an index block in which every entry is a
    restart point."""
    first = len(block) - 4 - 4 * int.from_bytes(block[-4:], "little")
    for restart in range(first, len(block) - 4, 4 * stride) if first else ():
        if block[at := int.from_bytes(block[restart : restart + 4], "little")]:
            raise ValueError("an index entry is delta-encoded")
        key, at = string(block, at + 1)
        offset, at = varint(block, at)
        yield key, offset, varint(block, at)[0]


def decompress(data: bytes) -> tuple[bytes, int]:
    """Decode the Snappy stream that `data` starts with, and return its compressed size too.

    Snappy libraries need that size as input, but it is lost with a file's index.
    """
    size, at = varint(data, 0)
    out = bytearray()
    while len(out) < size:
        kind, length = data[at] & 3, (data[at] >> 2) + 1
        if kind == 0:
            at += 1
            if (width := length - 60) > 0:
                length, at = int.from_bytes(data[at : at + width], "little") + 1, at + width
            out += data[at : at + length]
            at += length
            continue
        if kind == 1:
            length, distance, at = (length - 1 & 7) + 4, data[at] >> 5 << 8 | data[at + 1], at + 2
        elif kind == 2:
            distance, at = data[at + 1] | data[at + 2] << 8, at + 3
        else:
            distance, at = int.from_bytes(data[at + 1 : at + 4], "little") | data[at + 4] << 24, at + 5
        if not 0 < distance <= len(out):
            raise ValueError("a copy starts before the output")
        if length < distance:
            out += out[-distance : length - distance]
        else:
            out += (out[-distance:] * (length // distance + 1))[:length]
    return bytes(out), at
