"""Passes a script that needs other shards, or a locked key, to this node's coordinator after rolling it back.

The session's later commands may already be in the shard's batches. They are withdrawn and follow the script in one
operation (`node.routing.handed_over`). Until that ends, the session's first segment waits for `HANDED_OVER`, which
holds back its replies and its new commands.

A forwarded script is coordinated here too, because its request may be partly executed. The response tells the
client's node to coordinate later calls itself (`spanning`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from redraft.commands.command import Command, Reply
from redraft.commands.lock_keys import keys_of
from redraft.config.settings import Settings
from redraft.levels import TRANSACTIONS
from redraft.node.admission.redirect import gets_redirects
from redraft.node.clients.level_wait import LevelWait
from redraft.node.clients.registry import HELD, SessionRegistry
from redraft.node.clients.session import NO_REPLY, Segment, Session
from redraft.node.clients.unknown_outcome import ends_with_lost_leader
from redraft.node.replica.access.shard_access import ShardAccess
from redraft.shard.batch import Batch, Transaction, WithdrawnCall
from redraft.shard.executor import recipient_at
from redraft.shard.script_context import LeftShard
from redraft.shard.shard import Shard

HANDED_OVER = Batch()
"""A batch that is never applied."""

Finish = Callable[[list[bytes]], None]
"""Takes one encoded reply for each call that was handed over."""


class Handover:
    """Hands over the scripts of one shard."""

    def __init__(
        self, shard: Shard, level: LevelWait, registry: SessionRegistry, settings: Settings, access: ShardAccess
    ) -> None:
        self._shard = shard
        self._level = level
        self._registry = registry
        self._settings = settings
        self._access = access
        self.submit: Callable[[Session, list[WithdrawnCall], Finish], None] | None = None
        """Submits calls to the coordinator; None while there is one shard."""
        self._reader: Session | None = None
        self._reports: list[Callable[[], None]] = []

    @property
    def is_enabled(self) -> bool:
        """Whether any script may be handed over."""
        return self.submit is not None and self._level.expects(TRANSACTIONS)

    def leave(self) -> None:
        """Raise LeftShard if the running script may use other shards."""
        owner = self._shard.speculator.current_owner()
        session = owner.session if type(owner) is Segment else self._reader
        if session is not None and self.is_enabled and not gets_redirects(session, self._settings):
            raise LeftShard

    def check_locks(self, command: Command, argv: list[bytes], database: Callable[[], int]) -> None:
        """Raise LeftShard if a call of the running script needs a key that is locked, or that a blocked cross-shard
        command must get first."""
        locks = self._access.locks
        if locks.is_active and not self._shard.read_clock.is_stale:
            keys = keys_of([(command, argv, database())])
            if locks.blocks(keys) or (self._reader is None and keys.uses(locks.waiter_keys.awaited())):
                raise LeftShard

    def report(self, action: Callable[[], None]) -> None:
        """Run `action` once the running script cannot leave the shard any more. Drop it if the script does."""
        if self._reader is not None:
            self._reports.append(action)
        elif self.submit is not None and self._shard.speculator.current_owner() is not None:
            self._shard.speculator.report(action)
        else:
            action()

    def read(self, session: Session, command: Command | Transaction, argv: list[bytes]) -> Reply:
        """Execute a read-only script, or a read-only transaction with one, if this `is_enabled`. Returns
        the reply or NO_REPLY. If it must wait for an entry it is speculated, since a logged batch cannot be changed."""
        if not session.segments:
            self._reader = session
            try:
                if replies := self._access.read([(session, 1)], command, [argv], session.database):
                    for action in self._reports:
                        action()
                    return replies[0]
            except LeftShard:
                self._shard.executor.enter_transaction(inside=False)
                return self._hand_over_read(session, command, argv)
            finally:
                self._reader, self._reports = None, []
        if self._shard.raft.leader is None:
            return self._hand_over_read(session, command, argv)
        self._access.write(session, command, [argv])
        return NO_REPLY

    def _hand_over_read(self, session: Session, command: Command | Transaction, argv: list[bytes]) -> Reply:
        owner = session.reply_segment(Batch())
        session.segments[-1].batch = None
        self._registry.hold(session)  # stops the dispatcher, which may have more of its commands
        self._start(session, [WithdrawnCall(owner, command, argv, session.database)], is_held=True)
        return NO_REPLY

    def withdraw(self, batch: Batch, item: int, position: int) -> None:
        """Hand over a call of the batch that is being speculated, and all later calls of its session."""
        owner = recipient_at(batch.items[item].recipients, position)
        assert type(owner) is Segment

        def is_own(other: Any) -> bool:
            return type(other) is Segment and other.session is owner.session

        calls = batch.withdraw(is_own, item, position)
        for later in self._shard.unproposed():
            calls += later.withdraw(is_own)
        self._start(owner.session, calls, is_held=False)

    def _start(self, session: Session, calls: list[WithdrawnCall], *, is_held: bool) -> None:
        # A segment may still get the replies to earlier calls, so these replies go into a new one behind it.
        successors = {call.owner: Segment(session, None) for call in calls}
        barrier, segments = Segment(session, HANDED_OVER), [*session.segments]
        session.segments.clear()
        session.hold_messages()
        session.segments.append(barrier)
        for segment in segments:
            session.segments.extend([segment, successors[segment]] if segment in successors else [segment])

        def finish(replies: list[bytes]) -> None:
            barrier.batch = None
            if session.closed:
                session.segments.clear()
                return
            is_lost = False
            for call, reply in zip(calls, replies, strict=True):
                if is_lost := ends_with_lost_leader(reply) and self._registry.should_disconnect(session):
                    successors[call.owner].batch = HANDED_OVER
                    break
                successors[call.owner].parts.append(reply)
            session.drain()
            session.release_messages()
            if is_held and session.blocked is HELD:
                self._registry.release(session)
            if is_lost:
                self._registry.disconnect(session)
            self._registry.outgoing[session] = self._registry.woken[session] = None

        assert self.submit is not None
        self.submit(session, calls, finish)
