"""Finds the writes that may have to follow links (`commands.links`), and so cannot be logged as they are.

A key may have links when a write is applied if it has some now, or if an unapplied write may give it some. Each batch
therefore collects the keys to which it may do that (`Batch.linked`). A false alarm costs only a speculative execution.

A call may also leave the links of its key unused (`Links.is_contained`). The same keys tell whether that is certain.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain
from operator import itemgetter

from redraft.commands.command import Command, Kind
from redraft.commands.context import Context
from redraft.commands.links import Links
from redraft.commands.lock_keys import Call
from redraft.errors import CommandError
from redraft.shard.batch import Batch
from redraft.shard.shard import Shard


class LinkCheck:
    """Checks the writes of one shard."""

    def __init__(self, shard: Shard) -> None:
        self._shard = shard

    def admit(
        self, links: Links, argvs: list[list[bytes]], database: int, batch: Batch, *, has_script: bool = False
    ) -> bool:
        """Note a run of writes that joins a batch. Returns whether any may have to follow links. `has_script` says that
        a script precedes them in their transaction."""
        context = self._shard.executor.read_context
        if database >= context.keyspace.limit:
            return False
        context.select(database)
        may_follow = links.follow is not None and (
            (has_script and not links.is_last_resort) or self._may_follow(links, argvs, context, batch)
        )
        if links.gives_links is not None and (may_follow or links.follow is None):
            for argv in argvs:
                batch.note_links(links.gives_links(context, argv))
        return may_follow

    def any_may_follow(self, speculated: Iterable[Call], direct: Iterable[Call]) -> bool:
        """Whether any of the `direct` calls of a transaction's part may have to follow links, behind its others."""
        batch = Batch()
        self._note_all(batch, speculated)
        return any(
            self.admit(command.links, [argv], database, batch)
            for command, argv, database in direct
            if command.links is not None and command.kind is Kind.DATA_WRITE
        )

    def _may_follow(self, links: Links, argvs: list[list[bytes]], context: Context, own: Batch) -> bool:
        if links.keys is None:
            return True
        keys = dict.fromkeys(chain.from_iterable(map(itemgetter(links.keys), argvs)))
        catalog = context.db.footprint.catalog
        try:
            values = {key: context.db.peek(key) for key in keys if key in catalog}
        except CommandError:  # the value is unreadable, which the write will report
            return True
        linked = {key: value for key, value in values.items() if links.concerns(value)}
        if linked and not self._are_contained(links, argvs, linked):
            return True
        for batch in (*self._shard.unapplied(), own):
            if batch.is_exclusive and batch.linked is None:
                batch.linked = set()
                self._note_all(batch, [call for run in batch.items for call in run.calls()])
            if batch.linked and not batch.linked.isdisjoint([*keys, None]):
                return True
            is_unknown = batch.is_abandoned or (batch.redirects and batch.speculative)
            if is_unknown and not links.is_last_resort:
                return True
        return False

    def _are_contained(self, links: Links, argvs: list[list[bytes]], linked: Mapping[bytes, object]) -> bool:
        """Whether calls need no other key by the applied state of their `linked` values. That state proves nothing
        while a batch awaits speculation, since only that finds what its calls change."""
        if links.is_contained is None or links.keys is None or self._shard.has_pending_speculation():
            return False
        at = links.keys.start
        return all(links.is_contained(linked[argv[at]], argv) for argv in argvs if argv[at] in linked)

    def _note_all(self, batch: Batch, calls: Iterable[tuple[Command, list[bytes], int]]) -> None:
        for command, argv, _ in calls:
            if command.links is not None and command.links.gives_links is not None:
                batch.note_links(command.links.gives_links(self._shard.executor.read_context, argv))
