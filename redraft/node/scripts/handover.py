"""Passes a script that needs other shards, or a locked key, to this node's coordinator after rolling it back.

The session's later commands may already be in the shard's batches. They are withdrawn and follow the script in one
operation (`sharding.routing.handed_over`). Until that ends, the session's replies and new commands are held back. It
starts once the session's earlier calls are applied.

A recorded request (`node.sessions.recording`) returns to the client's node instead, which alone can learn the outcome
if this node fails. Any other forwarded script is coordinated here, and the response tells the client's node to
coordinate later calls itself (`spanning`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice, takewhile
from typing import Any

from redraft.commands.command import Command, Reply
from redraft.commands.lock_keys import keys_of
from redraft.config.settings import Settings
from redraft.error_codes import NOT_PROPOSED
from redraft.errors import CommandError
from redraft.levels import TRANSACTIONS
from redraft.node.replica.access.shard_access import ShardAccess
from redraft.node.sessions.level_wait import LevelWait
from redraft.node.sessions.registry import HELD, SessionRegistry
from redraft.node.sessions.session import HOLDS_LATER, HOLDS_PENDING, NO_REPLY, Segment, Session
from redraft.node.sessions.unknown_outcome import ends_with_lost_leader
from redraft.resp.encoder import encode
from redraft.shard.batch import Batch, Transaction, WithdrawnCall
from redraft.shard.executor import recipient_at
from redraft.shard.script_context import LeftShard
from redraft.shard.shard import Shard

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
        self.locks = access.locks
        self.submit: Callable[[Session, list[WithdrawnCall], Finish], None]
        """Submits calls to the coordinator."""
        self.has_router = False
        """Whether the node has had several shards."""
        self.postponed: dict[Session, list[tuple[list[WithdrawnCall], Finish]]] = {}
        """The calls that wait for earlier ones of their session, in order."""
        self._reader: Session | None = None
        self._reports: list[Callable[[], None]] = []

    @property
    def is_enabled(self) -> bool:
        """Whether any script may be handed over."""
        return self.has_router and self._level.expects(TRANSACTIONS)

    def leave(self) -> None:
        """Raise LeftShard if the running script may use other shards."""
        owner = self._shard.speculator.current_owner()
        session = owner.session if type(owner) is Segment else self._reader
        if session is not None and self.is_enabled and not session.gets_redirects(self._settings):
            raise LeftShard

    def check_locks(self, command: Command, argv: list[bytes], database: Callable[[], int]) -> None:
        """Raise LeftShard if a call of the running script needs a key that is locked, or that a blocked cross-shard
        command must get first. That is possible only while `locks.is_active`."""
        locks = self.locks
        if not self._shard.read_clock.is_stale:
            keys = keys_of([(command, argv, database())])
            if locks.blocks(keys) or (self._reader is None and keys.uses(locks.waiter_keys.awaited())):
                raise LeftShard

    def report(self, action: Callable[[], None]) -> None:
        """Run `action` once the running script cannot leave the shard any more. Drop it if the script does."""
        if self._reader is not None:
            self._reports.append(action)
        elif self.has_router and self._shard.speculator.current_owner() is not None:
            self._shard.speculator.report(action)
        else:
            action()

    def read(self, session: Session, command: Command | Transaction, argv: list[bytes]) -> Reply:
        """Execute a read-only script, or a read-only transaction with one. Returns the reply or NO_REPLY.

        If it must wait for an entry and this `is_enabled`, it is speculated, since a logged batch cannot be changed.
        A script enables this itself by calling a coordinated command."""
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
                self._reader = None
                self._reports = []
        if not self.is_enabled:
            replies = self._access.read([(session, 1)], command, [argv], session.database, session)
            return replies[0] if replies else NO_REPLY
        if self._shard.raft.leader is None:
            return self._hand_over_read(session, command, argv)
        self._access.write(session, command, [argv])
        return NO_REPLY

    def _hand_over_read(self, session: Session, command: Command | Transaction, argv: list[bytes]) -> Reply:
        self.coordinate(session, [(command, argv)])
        return NO_REPLY

    def coordinate(self, session: Session, calls: Iterable[tuple[Command | Transaction, list[bytes]]]) -> None:
        """Hand over calls that are in no batch."""
        owner = session.reply_segment(Batch())
        session.segments[-1].batch = None
        self._registry.hold(session)  # stops the dispatcher, which may have more of its commands
        self.start(session, [WithdrawnCall(owner, *call, session.database) for call in calls], is_held=True)

    def withdraw(self, batch: Batch, item: int, position: int) -> None:
        """Hand over a call of the batch that is being speculated, and all later calls of its session."""
        owner = recipient_at(batch.items[item].recipients, position)
        assert type(owner) is Segment

        def is_own(other: Any) -> bool:
            return type(other) is Segment and other.session is owner.session

        calls = batch.withdraw(is_own, item, position)
        for later in self._shard.unproposed():
            calls += later.withdraw(is_own)
        if (recording := owner.session.forwarding.recording) is None:
            runs = [run for pending in (*self._shard.unapplied(), batch) for run in pending.items]
            follows_writes = any(is_own(other) for run in runs for other, _ in run.recipients)
            self.start(owner.session, calls, is_held=False, follows_writes=follows_writes)
            return
        behind = takewhile(lambda each: each is not owner, reversed(owner.session.segments))
        owner.session.replace_segments(dict.fromkeys(behind, ()))
        recording.must_coordinate = self._registry.cut_short(owner.session)

    def start(
        self, session: Session, calls: list[WithdrawnCall], *, is_held: bool, follows_writes: bool = False
    ) -> None:
        """Submit calls to the coordinator. Each reply follows the replies that are already in the call's segment.
        `is_held` says that the session was held for these calls, and must be released after them."""
        # A segment may still get the replies to earlier calls, so these replies go into a new one behind it.
        # That must not be ready yet, or the reply to a later command would be appended to it first.
        successors = {call.owner: Segment(session, HOLDS_LATER) for call in calls}
        session.replace_segments({owner: (owner, successor) for owner, successor in successors.items()})
        session.hold_messages(always=True)
        barrier = session.hold_replies(HOLDS_PENDING)

        def finish(replies: list[bytes]) -> None:
            if session.closed:
                barrier.release()
                return
            is_lost = False
            for successor in successors.values():
                successor.batch = None
            for call, reply in zip(calls, replies, strict=True):
                sent = self._registry.exec_undo.on_reply(session, call.argv, reply)
                if is_lost := ends_with_lost_leader(reply) and self._registry.should_disconnect(session):
                    successors[call.owner].batch = HOLDS_PENDING
                    break
                successors[call.owner].parts.append(sent)
            self._registry.release_replies(barrier)
            session.release_messages()
            if is_held and session.blocked is HELD:
                self._registry.release(session)
            if is_lost:
                self._registry.disconnect(session)

        if follows_writes:
            self.postponed.setdefault(session, []).insert(0, (calls, finish))
        else:
            self.submit(session, calls, finish)

    def step(self) -> None:
        """Submit the postponed calls whose predecessors have been applied."""
        waiting = {segment.session for batch in self._shard.unapplied() for segment in batch.owners}
        for session in [postponed for postponed in self.postponed if postponed not in waiting]:
            parts = self.postponed.pop(session)
            self.submit(session, [call for calls, _ in parts for call in calls], partial(_finish_parts, parts))

    def fail_behind(self, batch: Batch) -> None:
        """Refuse the postponed calls that follow a batch which has lost its leader."""
        for segment in batch.owners:
            for calls, finish in self.postponed.pop(segment.session, ()):
                self._registry.refuse_queued_writes(segment.session)
                finish([encode(CommandError(NOT_PROPOSED), 2)] * len(calls))


def _finish_parts(parts: list[tuple[list[WithdrawnCall], Finish]], replies: list[bytes]) -> None:
    remaining = iter(replies)
    for calls, finish in parts:
        finish([*islice(remaining, len(calls))])
