"""Whether what is left of a damaged node's shards still says who owns which slots (`redraft repair`).

Theory. The repaired node decides that when it starts, as a survivor does (`node.migration.slot_recovery`). That rule is right for logs
that end early. A damaged log may also lack entries in its middle. If one of them was a step of a move, the later steps
are stale when they are executed, and the rule may give slots to a shard that has old keys of them, or none: then the
node would delete keys that can be read. So each shard's steps are executed here first, without their keys, and the
directory is refused where behind the damage

* a shard cannot take the keys that a move brings, unless the move's source still owns them,
* a shard is written to in a slot that it does not own, or
* a shard keeps slots that another one owns, too.

An image that is lost as a whole takes with it what its shard owned. The config table tells that, if the log is whole
and no move of the shard is under way.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple, NoReturn

from redraft.cluster.table import Table
from redraft.commands.context import Context
from redraft.errors import CommandError, UserError
from redraft.ids import GroupId, Index
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.ownership import Ownership
from redraft.node.commands.all import TABLE
from redraft.node.migration.slot_recovery import owners
from redraft.raft.messages import Entry, EntryKind
from redraft.shard import entry as entries
from redraft.slots import bits_of, key_slot
from redraft.storage.log_reader import Hole

STEPS = {b"SEAL", b"UNSEAL", b"GIVE", b"RECEIVE", b"BULK", b"BRING", b"OWN", b"DECLINE", b"CLEAR", b"SETTLE"}
"""The internal commands that change what a shard owns (`commands.slot_moves`)."""
WORDS_BEFORE_KEYS = {b"BULK": 7, b"BRING": 6, b"OWN": 7}
"""The steps that bring keys, and how many words they have before these."""


class Remains(NamedTuple):
    """What can be read of a shard."""

    ownership: Ownership | None
    """What it owns as of its image; None if it had taken part in no move by then."""
    has_lost_image: bool
    entries: Iterable[tuple[Entry, Hole | None]]
    """The entries behind the image; one that stands for a lost entry comes with its hole."""


def told_ownership(table: Table, group: GroupId, *, is_log_whole: bool) -> Ownership | None:
    """What the config table says that a shard owns, whose image is lost. Raises UserError."""
    if not is_log_whole or table.recovery:
        _refuse(group, "its image is lost, and the config table may be behind")
    if any(group in (move.source, move.to) for move in table.moves.values()):
        _refuse(group, "its image is lost, and slots were on their way to it or from it")
    if not table.last_move:
        return None
    return Ownership(table.shards[group].slots, table.shards[group].epoch, over=table.last_move)


class _Followed(NamedTuple):
    """A shard at the end of its log."""

    ownership: Ownership
    has_hole: bool
    untaken: dict[int, Index]
    """The moves whose keys it cannot take behind the damage, each with the first entry that has such keys."""


def require_known_owners(table: Table, shards: Mapping[GroupId, Remains]) -> None:
    """Raises UserError if the node, settling who owns which slots, might drop keys that can be read."""
    followed = {group: _follow(table, group, remains) for group, remains in shards.items()}
    held = {group: each.ownership for group, each in followed.items()}
    settled = owners(held, {}, lambda group, slots: 0)  # the table and the counts decide only where nobody owns a slot
    for group, each in followed.items():
        for number, index in each.untaken.items():
            move = table.moves.get(number)
            if move is None or move.source not in held or bits_of(move.slots) & ~bits_of(held[move.source].slots):
                _refuse(group, f"its entry {index} brings keys by a move whose earlier steps are lost")
        for other, ownership in held.items() if each.has_hole else ():
            if other != group and bits_of(settled[group]) & bits_of(ownership.slots):
                _refuse(group, f"its lost entries have given slots to shard {other}")


def _follow(table: Table, group: GroupId, remains: Remains) -> _Followed:
    """Execute the steps of moves in a shard's log. Raises UserError."""
    keyspace = Keyspace()
    keyspace.ownership = remains.ownership or Ownership(table.began_with(group))
    context, has_hole = Context(keyspace), False
    untaken: dict[int, Index] = {}
    for entry, hole in remains.entries:
        has_hole |= hole is not None
        if entry.kind is not EntryKind.NORMAL or not entry.data or not (has_hole or b"REDRAFT" in entry.data):
            continue
        for _, argv in entries.commands(entry.data):
            if argv[0] == b"REDRAFT" and argv[1] in STEPS:
                is_stale = not _is_taken(context, argv)
                if is_stale and argv[1] in WORDS_BEFORE_KEYS and (has_hole or remains.has_lost_image):
                    untaken.setdefault(int(argv[2]), entry.index)
            elif has_hole and not all(map(keyspace.ownership.owns, _slots(argv))):
                _refuse(group, f"its entry {entry.index} writes to a slot that only lost entries have brought")
    return _Followed(keyspace.ownership, has_hole, untaken)


def _is_taken(context: Context, argv: list[bytes]) -> bool:
    """Execute a step of a move without its keys; False if it is stale."""
    handler = TABLE.lookup_logged(argv).handler
    assert handler is not None
    try:
        handler(context, argv[: WORDS_BEFORE_KEYS.get(argv[1])])
    except CommandError:
        return False
    return True


def _slots(argv: list[bytes]) -> list[int]:
    """The slots that a logged command writes to. One that is answered with an error has none."""
    try:
        return [key_slot(argv[position]) for position in TABLE.lookup_logged(argv).key_positions(argv)]
    except CommandError:
        return []


def _refuse(group: GroupId, reason: str) -> NoReturn:
    raise UserError(
        f"redraft: nobody can tell which slots shard {group} owns: {reason}.\n"
        "  A repair might drop keys that can be read, so nothing was changed. Restore a backup."
    )
