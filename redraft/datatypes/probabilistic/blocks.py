"""Byte arrays that are stored as the items of a sequence (`values.composite`), so that a write replaces one block.

An array begins at a block, and all its blocks but the last are full. A sequence may hold several arrays, each known by
the *address* of its first byte: the position of its first block times `BLOCK_BYTES`.

An empty block stands for zeros. A filter that grows by itself begins with those, so that no write allocates more than
the blocks that it changes, however large the new array is.
"""

from __future__ import annotations

from collections.abc import Iterator

from redraft.values.composite import Items

BLOCK_BITS = 12
BLOCK_BYTES = 1 << BLOCK_BITS
OFFSET_MASK = BLOCK_BYTES - 1
ZEROS = bytes(BLOCK_BYTES)
MAX_BYTES = 512 << 20
"""The limit for the arrays of one value, which is that for a string."""
MAX_LIST_BYTES = 8 * (MAX_BYTES >> BLOCK_BITS)
"""The memory of the references to that many blocks, which even an array of empty blocks needs."""
TOO_LARGE = f"it would have more than {MAX_BYTES >> 20} MB"


def append_zeros(blocks: Items, size: int, *, is_allocated: bool = True) -> int:
    """Add an array of zeros, and return its address."""
    address = len(blocks) << BLOCK_BITS
    full, rest = divmod(size, BLOCK_BYTES)
    blocks.extend([ZEROS if is_allocated else b""] * full + ([bytes(rest)] if rest else []))
    return address


def append(blocks: Items, data: bytes) -> int:
    """Add an array, and return its address."""
    address = len(blocks) << BLOCK_BITS
    blocks.extend([data[start : start + BLOCK_BYTES] for start in range(0, len(data), BLOCK_BYTES)])
    return address


def read(blocks: Items, address: int, size: int) -> bytes:
    """Some bytes of an array."""
    offset = address & OFFSET_MASK
    if 0 < size <= BLOCK_BYTES - offset:
        return (blocks[address >> BLOCK_BITS] or ZEROS)[offset : offset + size]
    return b"".join(scan(blocks, address & ~OFFSET_MASK, offset + size))[offset : offset + size] if size else b""


def scan(blocks: Items, address: int, size: int) -> Iterator[bytes]:
    """The blocks that hold `size` bytes from the beginning of a block on."""
    for run in blocks.runs(address >> BLOCK_BITS, (address + size + OFFSET_MASK) >> BLOCK_BITS):
        for block in run:
            yield block or ZEROS


def write(blocks: Items, address: int, data: bytes) -> None:
    """Overwrite some bytes of an array. Blocks that stay the same are not replaced."""
    position, offset = divmod(address, BLOCK_BYTES)
    done = 0
    while done < len(data):
        part = data[done : done + BLOCK_BYTES - offset]
        old = blocks[position] or ZEROS
        if not old.startswith(part, offset):
            blocks[position] = b"".join((old[:offset], part, old[offset + len(part) :]))
        done += len(part)
        position += 1
        offset = 0
