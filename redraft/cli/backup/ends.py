"""How far the logs of several shards can be restored together.

A shard deletes keys once another one owns their slots (`keyspace.ownership`). If the new owner's archived log ends
before it became the owner, or is missing, no restored shard would have these keys. So the old owner's log is restored
only up to the entry at which it began to delete.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from redraft.cli.backup.store import FOREVER, ShardCopy
from redraft.ids import Index
from redraft.raft.messages import Entry, EntryKind
from redraft.shard import entry as entries
from redraft.slots import in_ranges


class _Deletes(NamedTuple):
    """The entry at which a shard begins to delete the keys of slots that have moved away."""

    at: Index
    move: bytes
    slots: frozenset[int]


def ends(copies: Sequence[ShardCopy], logs: Callable[[ShardCopy], Iterable[Entry]]) -> dict[int, Index]:
    """The index before which each shard's log is to end, by its number; `logs` gives the entries that follow a copy."""
    found = {copy.shard: FOREVER for copy in copies}
    owned: dict[int, dict[bytes, Index]] = {}
    deletes: dict[int, list[_Deletes]] = {}
    for copy in copies:
        owned[copy.shard], deletes[copy.shard] = _moves(logs(copy))

    def is_kept(shard: int, each: _Deletes) -> bool:
        others = [copy for copy in copies if copy.shard != shard]
        copied = frozenset[int]().union(*(in_ranges(copy.slots) for copy in others))
        is_owned = any(owned[copy.shard].get(each.move, FOREVER) < found[copy.shard] for copy in others)
        return is_owned or each.slots <= copied

    changed = True
    while changed:
        changed = False
        for shard, begun in deletes.items():
            lost = next((each.at for each in begun if each.at < found[shard] and not is_kept(shard, each)), None)
            if lost is not None:
                found[shard], changed = lost, True
    return found


def _moves(log: Iterable[Entry]) -> tuple[dict[bytes, Index], list[_Deletes]]:
    """Where a shard becomes the owner by each move, and where it begins to delete."""
    owned: dict[bytes, Index] = {}
    deletes = []
    for entry in log:
        if entry.kind is not EntryKind.NORMAL or b"REDRAFT" not in entry.data:
            continue
        for _, argv in entries.commands(entry.data):
            match argv:
                case [b"REDRAFT", b"OWN", move, *_]:
                    owned[move] = entry.index
                case [b"REDRAFT", b"DECLINE", move, _, slots, b""]:
                    pairs = [pair.split(b"-") for pair in slots.split(b",")]
                    ranges = tuple((int(first), int(last)) for first, last in pairs)
                    deletes.append(_Deletes(entry.index, move, in_ranges(ranges)))
    return owned, deletes
