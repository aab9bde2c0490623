"""SCAN across several shards, in slot order.

A cursor is a scan position (`keyspace.scan_index`) that starts with a slot, so any node can tell which shard is next.
A sub-request queries one shard, up to the end of a contiguous slot range. A call continues with the next range until
COUNT is met.

With `redirect moved`, clients scan each leader separately. The cursor then also holds a view: a fingerprint of
the slots that the node covers. If these change, the node covers all slots for the rest of the scan. It thus finishes
its original slots even if they moved to a node whose scan has passed them. As in Redis, keys may be returned twice but
are never missed.

For example, node 1 leads shard 1 and node 2 leads shard 2. Node 2's scan is complete and node 1's half done when node 2
takes over shard 1. Node 1 sees that the view has changed, and returns the rest of shard 1 and all of shard 2.
"""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from itertools import compress, count
from typing import TYPE_CHECKING

from redraft.commands.cluster_scan import ClusterScanCall
from redraft.ids import SLOT_COUNT
from redraft.keyspace.scan_index import CRC_BITS, FIRST_POSITION
from redraft.resp import elements
from redraft.resp.encoder import encode
from redraft.sharding.routing import scan_cursor
from redraft.sharding.transactions.scan_pages import ScanOptions
from redraft.sharding.transactions.splitting import ERRORS, SubRequest
from redraft.slots import key_slot

if TYPE_CHECKING:
    from redraft.node.base.slot_map import SlotMap

MAX_RANGES = 64
"""The maximum number of slot ranges in one call, each of which may cost a round trip."""


class Scan:
    """One SCAN call: a sequence of sub-requests, and the keys that they have found."""

    def __init__(self, slot_map: SlotMap, covered: AbstractSet[int], argv: list[bytes], cursor: int) -> None:
        """`covered` holds the indexes of the covered shards. Raises CommandError."""
        is_partial = len(covered) < len(slot_map.all_shards())
        current_view = _view(slot_map, covered) if is_partial else scan_cursor.ALL_SLOTS
        self._view, position = scan_cursor.unpack(cursor, current_view)
        self._owners = slot_map.owners
        self._covered = covered if self._view == current_view else {*self._owners}
        self._argv = argv
        self._position = self._next_covered(max(position, FIRST_POSITION))
        """Where the scan continues; 0 at its end."""
        self._keys: list[bytes] = []
        self._ranges = self._size = 0
        self._error = b""

    def sub_request(self) -> SubRequest:
        """The sub-request for the current position. The first one also validates the options."""
        argv = [self._argv[0], b"%d" % self._position, *self._argv[2:]]
        if self._keys:
            argv += [b"COUNT", b"%d" % self._missing()]
        return SubRequest(self._owners[self._position >> CRC_BITS], argv)

    def add_page(self, reply: bytes, exceeds_limit: Callable[[int], bool]) -> bool:
        """Take a sub-request's reply, and return whether the call continues. If keys were found, a page that fails or
        exceeds the reply limit is left to the next call."""
        self._size += len(reply)
        if reply.startswith(ERRORS):
            self._error = b"" if self._keys else reply
            return False
        if not self._position or (self._keys and exceeds_limit(self._size)):
            return False
        owners = self._owners
        begin = self._position >> CRC_BITS
        end = next(compress(count(begin), map(owners[begin].__ne__, owners[begin:])), SLOT_COUNT)
        cursor, keys = elements.elements(reply)
        self._position = int(_bytes_of(cursor))
        found = map(_bytes_of, elements.elements(keys))
        if 0 < self._position < end << CRC_BITS:  # the shard has met COUNT or used up its budget
            self._keys += found
            return False
        self._keys += [key for key in found if key_slot(key) < end]
        self._position = self._next_covered(end << CRC_BITS)
        self._ranges += 1
        return bool(self._position) and self._missing() > 0 and self._ranges < MAX_RANGES

    def reply(self) -> bytes:
        """The client's encoded reply."""
        cursor = self._position and scan_cursor.pack(self._view, self._position)
        return self._error or encode([b"%d" % cursor, sorted(self._keys)], 2)

    def _missing(self) -> int:
        """How many more keys COUNT asks for. A shard must have accepted the options."""
        return ScanOptions.of(self._argv).page_size - len(self._keys)

    def _next_covered(self, position: int) -> int:
        """The first position from this one on that is in a covered shard; 0 if there is none."""
        slots = (slot for slot in range(position >> CRC_BITS, SLOT_COUNT) if self._owners[slot] in self._covered)
        return next((max(position, slot << CRC_BITS) for slot in slots), 0)


class ClusterScan(Scan):
    """One CLUSTERSCAN call. It covers all shards at any node, or the one that has its slot."""

    def __init__(self, slot_map: SlotMap, call: ClusterScanCall) -> None:
        self._call = call
        super().__init__(slot_map, {*slot_map.all_shards()}, call.scan_argv, call.position)

    def reply(self) -> bytes:
        return self._error or encode(self._call.reply(b"%d" % self._position, sorted(self._keys)), 2)

    def _next_covered(self, position: int) -> int:
        is_past_slot = self._call.slot is not None and position >> CRC_BITS > self._call.slot
        return 0 if is_past_slot else super()._next_covered(position)


def _bytes_of(encoded: bytes) -> bytes:
    """Decode a RESP bulk string."""
    return encoded[encoded.index(b"\r\n") + 2 : -2]


def _view(slot_map: SlotMap, covered: AbstractSet[int]) -> int:
    """A fingerprint of the slots of some shards."""
    ranges = slot_map.ranges()
    return scan_cursor.view_of(repr([ranges[shard_index] for shard_index in sorted(covered)]).encode())
