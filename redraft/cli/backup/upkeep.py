"""Backups that are kept up to date: one is taken now and then, and in between the shards' logs are followed.

A new process resumes where the previous one stopped: from the newest backup, unless another one is due by now, and
behind the last entry of each log. If the nodes have deleted entries by then that are not archived, it reports the gap
and takes a new backup at once. It does the same when the nodes have lost entries that are archived.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Protocol

from redraft.cli.backup.store import Backup, Store
from redraft.cli.backup.take import Follower, GoneError, LostError, Taker
from redraft.cli.client import NO_ANSWER, RefusedError
from redraft.errors import UserError

FOLLOW_SECONDS = 1.0
"""The pause between two polls for new entries."""


class Teller(Protocol):
    """Receives reports of a backup's progress."""

    def on_copying(self, shard: int, here: int, whole: int) -> None:
        """`here` of a shard's `whole` bytes have been copied."""

    def on_taken(self, backup: Backup, copied: int, seconds: float) -> None:
        """A backup was taken, for which `copied` bytes were fetched."""

    def on_followed(self, until_ms: int, count: int) -> None:
        """Everything written before `until_ms` is archived; the last poll has brought `count` entries."""

    def on_gap(self, sentence: str) -> None:
        """Some moments cannot be restored."""

    def on_waiting(self, sentence: str) -> None:
        """The backup cannot proceed for now, and will be retried."""


class Upkeep:
    """Takes backups of a cluster and follows its logs."""

    def __init__(self, store: Store, taker: Taker, teller: Teller, *, keep: int) -> None:
        """`keep`: how many backups to keep; 0: all."""
        self._store, self._taker, self._teller = store, taker, teller
        self._keep = keep

    def take(self, meanwhile: Callable[[], object] = lambda: None) -> Backup:
        """Take a backup, and remove the old ones beyond `keep`. `meanwhile` is called after each file. Raises
        UserError."""

        def on_copying(shard: int, here: int, whole: int) -> None:
            meanwhile()
            self._teller.on_copying(shard, here, whole)

        with self._store.lock("take", waits=True):
            known = {copy.shard: copy.history for each in self._store.backups()[-1:] for copy in each.shards}
            before, began = self._taker.copied_bytes, time.monotonic()
            backup = self._taker.take(on_copying)
            for copy in backup.shards:
                if copy.history > known.get(copy.shard, copy.history):
                    self._teller.on_gap(
                        f"redraft: the nodes have lost the last entries of shard {copy.shard} that were archived, as"
                        " after a power cut without appendfsync always, or when disks are put back to older copies:"
                        " between these and this backup no moment can be restored"
                    )
            if self._keep:
                self._store.keep(self._keep)
            self._teller.on_taken(backup, self._taker.copied_bytes - before, time.monotonic() - began)
        return backup

    def _with_new_shards(self, followed: Backup) -> Backup:
        """Add the cluster's new shards to the newest backup. That need not be the one that is `followed`: another
        process may have taken a newer one, and removed this one's files. Raises UserError."""
        with self._store.lock("take", waits=True):
            return self._taker.with_new_shards(self._taker.newest() or followed)

    def follow(self, every_seconds: float) -> None:
        """Archive new entries for ever, and take a backup whenever the last one is `every_seconds` old. Nodes that do
        not answer are waited for. Raises UserError."""

        def is_due(backup: Backup) -> bool:
            return _now_ms() >= backup.taken_ms + every_seconds * 1000

        follower = Follower(self._taker, self._store)
        newest = self._taker.newest()
        backup = self.take() if newest is None or is_due(newest) else newest
        has_gap = False
        while True:
            try:
                if has_gap:
                    backup = self.take()
                    follower.begin_anew(backup)
                    has_gap = False
                began_ms = _now_ms()
                count = follower.catch_up(backup)
                while not follower.is_of_all(backup):
                    backup = self._with_new_shards(backup)
                    count += follower.catch_up(backup)
                if is_due(backup):
                    backup = self.take(partial(follower.step, backup))
                self._teller.on_followed(began_ms, count)
            except GoneError as error:
                self._teller.on_gap(f"{error}: between there and the next backup no moment can be restored")
                has_gap = True
            except LostError:
                has_gap = True  # `take` tells it
            except UserError as error:
                if error.exit_code != NO_ANSWER and not isinstance(error, RefusedError):
                    raise
                self._teller.on_waiting(str(error))
            time.sleep(FOLLOW_SECONDS)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
