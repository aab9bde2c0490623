"""Recognizes a client's own changes, which NOLOOP does not report.

The log does not say who wrote what, and one entry has the writes of many clients. A change counts as the client's own
only if every call of the entry that writes the key matches a call of the client. In any doubt the key is invalidated.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import partial
from hashlib import blake2b

from redraft.commands.footprint import footprint
from redraft.commands.scopes import key_names
from redraft.ids import Index, NodeId
from redraft.node.base.state import NodeState
from redraft.node.clients.session import Session
from redraft.node.shards.context import ShardContext
from redraft.node.tracking.groups import Call, Change, CommandGroup
from redraft.node.transactions.splitting import is_splittable
from redraft.node.transport.queries import PeerQueries, QueryKind
from redraft.raft.errors import CompactedError
from redraft.shard import entry

Writes = dict[bytes, list[bytes]]
"""The digests of the calls that write each key."""

_NEVER_AWAITED = ("string", "bitmap", "hyperloglog", "hash", "set")
"""The command groups whose values no blocking command waits for."""

LOGGED_WRITES = QueryKind("tracking.writes", tuple[int, int, list[bytes]], Writes)
"""Takes a shard index, a log index and keys."""


def _digests(calls: Iterable[Call]) -> Iterator[tuple[bytes, bytes]]:
    """Yield (key, digest) pairs that stay the same when SETs are coalesced or a command is split among shards."""
    for command, argv in calls:
        name = b"" if command.joined is not None or command.key_step == 2 else command.name.encode()
        if command.has_keys and is_splittable(command):
            for at in command.key_positions(argv):
                yield argv[at], _digest(name, argv[at : at + command.key_step])
        elif keys := key_names(footprint(command, argv, 0).writes):
            digest = _digest(name, argv[1:])
            yield from ((key, digest) for key in keys)


def _digest(name: bytes, arguments: list[bytes]) -> bytes:
    return blake2b(entry.pack((name, *arguments)), digest_size=16).digest()


class OwnWrites:
    """Compares a group's writes with the log entries that changed its keys."""

    def __init__(self, node: NodeState[ShardContext], queries: PeerQueries) -> None:
        self._node = node
        self._queries = queries
        self._last: tuple[Change, Writes] | None = None
        """The last entry read, which the other clients of its batch are about to need."""
        queries.serve(LOGGED_WRITES, self._logged_writes)

    def discard(self, session: Session, group: CommandGroup) -> None:
        """Remove the session's own changes from an executed group. Done once `group.open_queries` is 0."""
        candidates: dict[Change, dict[bytes, None]] = {}
        for key, changes in group.changes.items():
            for change in changes if key in group.writes else ():
                if change.log_index <= session.written.get(self._node.shards[change.shard_index].shard.group, 0):
                    candidates.setdefault(change, {})[key] = None
        group.open_queries = len(candidates)
        own = Counter(_digests(group.write_calls) if candidates else ())
        for change, keys in candidates.items():
            shard = self._node.shards[change.shard_index].shard
            source = self._node.id if shard.is_held else shard.raft.leader_id
            self._queries.ask(LOGGED_WRITES, (*change, [*keys]), [source], partial(self._compare, group, own, change))

    @staticmethod
    def _compare(
        group: CommandGroup, own: Counter[tuple[bytes, bytes]], change: Change, answers: dict[NodeId, Writes]
    ) -> None:
        assert group.open_queries
        group.open_queries -= 1
        for key, digests in next(iter(answers.values()), {}).items():
            own.subtract((key, digest) for digest in digests)
            if digests and all(own[key, digest] >= 0 for digest in digests):
                group.changes[key] = [each for each in group.changes.get(key, ()) if each != change]

    def _logged_writes(self, _sender: NodeId, question: tuple[int, int, list[bytes]]) -> Writes:
        change, keys = Change(*question[:2]), question[2]
        if self._last is None or self._last[0] != change:
            self._last = change, self._digest_entry(change)
        return {key: self._last[1].get(key, []) for key in keys}

    def _digest_entry(self, change: Change) -> Writes:
        calls, writes = self._read(change), Writes()
        for key, digest in _digests(calls):
            writes.setdefault(key, []).append(digest)
        if calls and self._node.shards[change.shard_index].blocking.last_served_index >= change.log_index:
            for command, argv in calls:  # the pop of a blocked client is not in the entry that serves it
                if command.group not in _NEVER_AWAITED:
                    writes.update({key: [] for key in key_names(footprint(command, argv, 0).writes)})
        return writes

    def _read(self, change: Change) -> list[Call]:
        """The writes of an applied entry; none if it is not available."""
        shards = self._node.shards
        if change.shard_index >= len(shards) or change.log_index > shards[change.shard_index].shard.applied.index:
            return []
        shard_ctx = shards[change.shard_index]
        try:
            entries = shard_ctx.shard.raft.committed(Index(change.log_index), 0)[:1]
        except CompactedError:
            return []
        argvs = [argv for each in entries for _, argv in entry.commands(each.data)]
        return [(self._node.table.lookup_logged(argv), argv) for argv in argvs]
