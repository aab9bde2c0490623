"""SCAN across several shards, in slot order.

A cursor is a scan position (`keyspace.scan_index`) that starts with a slot, so any node can tell which shard is next.
Each call queries one shard, up to the end of a contiguous slot range.

With `redirect moved`, clients scan each leader separately. The cursor then also holds a view: a fingerprint of
the slots that the node covers. If these change, the node covers all slots for the rest of the scan. It thus finishes
its original slots even if they moved to a node whose scan has passed them. As in Redis, keys may be returned twice but
are never missed.

For example, node 1 leads shard 1 and node 2 leads shard 2. Node 2's scan is complete and node 1's half done when node 2
takes over shard 1. Node 1 sees that the view has changed, and returns the rest of shard 1 and all of shard 2.
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from typing import TYPE_CHECKING

from redraft.commands import parse
from redraft.ids import SLOT_COUNT
from redraft.keyspace.scan_index import CRC_BITS, FIRST_POSITION
from redraft.node.routing import scan_cursor
from redraft.node.transactions.splitting import ReplyMerger, SubRequest
from redraft.resp import elements
from redraft.resp.encoder import encode
from redraft.slots import key_slot

if TYPE_CHECKING:
    from redraft.node.base.slot_map import SlotMap

LAST = encode(b"0", 2)
"""The cursor at the end of a scan."""


def scan(
    slot_map: SlotMap, shards: int, covered: AbstractSet[int], argv: list[bytes]
) -> tuple[list[SubRequest], ReplyMerger]:
    """Return the sub-request and reply merger for a SCAN call. `covered` holds the indexes of the covered shards;
    `shards` is the total count. Raises CommandError."""
    current_view = _view(slot_map, covered) if len(covered) < shards else scan_cursor.ALL_SLOTS
    view, position = scan_cursor.unpack(parse.cursor(argv[1]), current_view)
    owners = slot_map.owners
    if view != current_view:
        covered = {*owners}
    slot = position >> CRC_BITS
    begin = next((each for each in range(slot, SLOT_COUNT) if owners[each] in covered), SLOT_COUNT)
    if begin == SLOT_COUNT:
        return [SubRequest(owners[0], [argv[0], b"0", *argv[2:]])], lambda _: elements.array([LAST, elements.array([])])
    shard_index = owners[begin]
    end = next((each for each in range(begin, SLOT_COUNT) if owners[each] != shard_index), SLOT_COUNT)
    following = next((each for each in range(end, SLOT_COUNT) if owners[each] in covered), 0) << CRC_BITS

    def next_page(replies: list[bytes]) -> bytes:
        after, keys = elements.elements(replies[0])
        number = int(after.split(b"\r\n")[1])
        if not number or number >= end << CRC_BITS:
            number = following
            keys = elements.array([key for key in elements.elements(keys) if key_slot(_bytes_of(key)) < end])
        return elements.array([encode(b"%d" % scan_cursor.pack(view, number), 2) if number else LAST, keys])

    return [
        SubRequest(shard_index, [argv[0], b"%d" % max(position, begin << CRC_BITS, FIRST_POSITION), *argv[2:]])
    ], next_page


def _bytes_of(encoded: bytes) -> bytes:
    """Decode a RESP bulk string."""
    return encoded[encoded.index(b"\r\n") + 2 : -2]


def _view(slot_map: SlotMap, covered: AbstractSet[int]) -> int:
    """A fingerprint of the slots of some shards."""
    ranges = slot_map.ranges()
    return scan_cursor.view_of(repr([ranges[shard_index] for shard_index in sorted(covered)]).encode())
