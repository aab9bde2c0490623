r"""The format of the key index. Its rows follow an image's records and precede its pages.

```
ff ff ff fd, generation, "d", deadline, key     8 bytes of Unix ms, with the sign bit flipped
ff ff ff fd, generation, "n", key
ff ff ff fd, generation, "p", key               only for a pinned key
ff ff ff fd, generation, "s", position, key     6 bytes of scan position
```

The generation is as in the records' image keys (`keyspace.image_keys`). What follows the letter is the row's *entry*.
A row's value is empty, so overwriting a key changes no row. The exception is a value whose size in memory does not
follow from its record: its "s" row has that size in decimal.

>>> deadline_entry(1, b"a") < deadline_entry(256, b"a"), from_deadline_entry(deadline_entry(-5, b"k"))
(True, (-5, b'k'))
"""

from __future__ import annotations

from enum import Enum

from redraft.keyspace.catalog import LISTED_TAGS
from redraft.keyspace.image_keys import prefix_of
from redraft.keyspace.scan_index import positions_of
from redraft.values import codec

ROWS_PREFIX = b"\xff\xff\xff\xfd"
"""`storage.image_records` reserves it."""
POSITION_BYTES = 6
MIN_MS = -1 << 63
MAX_MS = (1 << 63) - 1


class Order(Enum):
    """The kinds of rows, in the order in which they are stored."""

    DEADLINE = b"d"
    NAME = b"n"
    PINNED = b"p"
    POSITION = b"s"


KEY_OFFSETS = {Order.DEADLINE: codec.DEADLINE_BYTES, Order.NAME: 0, Order.PINNED: 0, Order.POSITION: POSITION_BYTES}
"""Where the key begins in an entry."""


def row_prefix(generation: int, order: Order) -> bytes:
    """What precedes the entry in the image key of a row."""
    return ROWS_PREFIX + prefix_of(generation, has_slots=True) + order.value


def rows_end(generation: int, order: Order) -> bytes:
    """An image key above all rows of one order, and below those of the next."""
    return row_prefix(generation, order)[:-1] + bytes((order.value[0] + 1,))


def row_range(generation: int, order: Order, start: bytes, end: bytes | None) -> tuple[bytes, bytes]:
    """The image keys for a range of entries. An `end` of None is unbounded."""
    prefix = row_prefix(generation, order)
    return prefix + start, rows_end(generation, order) if end is None else prefix + end


def deadline_entry(deadline_ms: int, key: bytes = b"") -> bytes:
    """The entry of a key with a deadline. A time outside the range of deadlines counts as its first or last."""
    return (min(max(deadline_ms, MIN_MS), MAX_MS) - MIN_MS).to_bytes(codec.DEADLINE_BYTES) + key


def from_deadline_entry(entry: bytes) -> tuple[int, bytes]:
    """The deadline and the key in an entry."""
    return int.from_bytes(entry[: codec.DEADLINE_BYTES]) + MIN_MS, entry[codec.DEADLINE_BYTES :]


def position_entry(position: int, key: bytes = b"") -> bytes:
    """The entry of a key at a scan position."""
    return position.to_bytes(POSITION_BYTES) + key


def position_entries(keys: list[bytes]) -> list[bytes]:
    """The entry of each key in the order of scan positions."""
    return [position.to_bytes(POSITION_BYTES) + key for position, key in zip(positions_of(keys), keys, strict=True)]


def pinned_tags() -> set[int]:
    """The first bytes of the records whose keys are pinned."""
    tags = (codec.TAG_PAGED, codec.TAG_EXPIRING_HASH, *LISTED_TAGS)
    flags = (0, codec.HAS_DEADLINE, codec.HAS_GROWN, codec.HAS_DEADLINE | codec.HAS_GROWN)
    return {tag | flag for tag in (*tags, codec.TAG_LOST) for flag in flags}
