"""Valkey's CLUSTERSCAN, which is executed as a SCAN of all shards with another form of cursor.

A cursor is `fingerprint-{tag}-offset`. The hash tag gives the slot, by which cluster clients choose a node, and the
offset is the rest of a scan position (`keyspace.scan_index`). Positions are the same at every node, so the fingerprint
is a constant. A cursor with another one, such as Valkey's, starts at the beginning of its slot.
"""

from __future__ import annotations

import re
from functools import cache
from itertools import product
from string import ascii_letters, digits
from typing import Any, NamedTuple

from redraft.commands import keys, parse
from redraft.commands.context import Context
from redraft.commands.grammar import Grammar, Option, bounded
from redraft.commands.members import SCAN_FILTERS
from redraft.commands.table import command
from redraft.common import glob
from redraft.errors import CommandError
from redraft.ids import SLOT_COUNT
from redraft.keyspace.scan_index import CRC_BITS, FIRST_POSITION
from redraft.levels import REDIS_8_10
from redraft.slots import key_slot, maybe_tag_prefix

FINGERPRINT = b"r1"

_CURSOR = re.compile(rb"([^-]*)-[^-]*-(\d{1,20})")
_INVALID_CURSOR = "ERR Invalid cursor"
_SLOT_MISMATCH = "ERR Cursor slot mismatch with SLOT argument"
_OPTIONS = Grammar(
    *SCAN_FILTERS,
    Option(b"type", bytes),
    Option(
        b"slot", bounded(0, "ERR Invalid or out of range slot", high=SLOT_COUNT - 1), once=True,
        conflict="ERR SLOT option can only be specified once",
    ),
)  # fmt: skip


class ClusterScanCall(NamedTuple):
    """A parsed CLUSTERSCAN."""

    position: int
    slot: int | None
    """The only slot to scan, if there is one."""
    options: list[bytes]
    """The options that SCAN has too."""

    @property
    def scan_argv(self) -> list[bytes]:
        """The SCAN that finds this call's keys, and possibly those of later slots."""
        return [b"SCAN", b"%d" % self.position, *self.options]

    def reply(self, cursor: bytes, found: list[bytes]) -> list[Any]:
        """Convert the reply of that SCAN, whose cursor must be a plain position."""
        slot, offset = divmod(int(cursor), 1 << CRC_BITS)
        if self.slot is not None:
            found = [key for key in found if key_slot(key) == self.slot]
        if cursor == b"0" or self.slot not in (None, slot):
            return [b"0", found]
        return [b"%s-{%s}-%d" % (FINGERPRINT, _tags()[slot], offset), found]


def parse_cluster_scan(argv: list[bytes]) -> ClusterScanCall:
    """Parse a call with a valid arity. Raises CommandError."""
    given = _OPTIONS.parse(argv, 2)
    slot = given.get(b"slot")
    position = FIRST_POSITION
    if argv[1] != b"0":
        position = _position_of(argv[1])
        if slot not in (None, position >> CRC_BITS):
            raise CommandError(_SLOT_MISMATCH)
    if slot is None and (tagged := maybe_tag_prefix(glob.prefix(given.get(b"match", b"*")))):
        slot = key_slot(tagged) if key_slot(tagged) >= position >> CRC_BITS else None
    if slot is not None:
        position = max(position, slot << CRC_BITS)
    pairs = zip(argv[2::2], argv[3::2], strict=True)
    return ClusterScanCall(position, slot, [word for pair in pairs if pair[0].lower() != b"slot" for word in pair])


def _position_of(cursor: bytes) -> int:
    match = _CURSOR.fullmatch(cursor)
    if match is None or (offset := int(match[2])) > parse.UINT64_MAX:
        raise CommandError(_INVALID_CURSOR)
    is_own = match[1] == FINGERPRINT and offset < 1 << CRC_BITS
    return key_slot(cursor) << CRC_BITS | (offset if is_own else 0) or FIRST_POSITION


@cache
def _tags() -> list[bytes]:
    """A hash tag for each slot. Three letters or digits are enough to reach all slots."""
    tags = [b""] * SLOT_COUNT
    missing = SLOT_COUNT
    for tag in map(bytes, product((digits + ascii_letters).encode(), repeat=3)):
        if not tags[slot := key_slot(tag)]:
            tags[slot] = tag
            missing -= 1
            if not missing:
                break
    return tags


@command(
    "CLUSTERSCAN", -2, "readonly", group="cluster", since="9.1.0", acl="keyspace", level=REDIS_8_10,
    summary="Iterate over the keys of all shards, or of one slot, with a cursor",
    complexity="O(COUNT) per call, O(N) for a full scan.",
    tips=("nondeterministic_output", "request_policy:special", "response_policy:special"),
    syntax="cursor:string [MATCH match-pattern:pattern] [COUNT count] [TYPE type] [SLOT slot]",
    traits="walks_keys scans scans_cluster",
)  # fmt: skip
def clusterscan(context: Context, argv: list[bytes]) -> Any:
    call = parse_cluster_scan(argv)
    return call.reply(*keys.scan(context, call.scan_argv))
