"""The single place that decides where a command executes.

The decision depends on the command's declaration, the session, and this node's view of leadership. The first matching
row applies:

| outcome | condition |
|---|---|
| `IGNORED`  | the session is closing |
| `REFUSED`  | an admission check or `min-replicas-to-write` fails, or an earlier write did (`write_order`) |
| `LEVEL_UNKNOWN` | it needs a feature level that the cluster may turn out to have (`level_wait`) |
| `UNROUTED` | it needs the coordinator, and has not passed the shard router, which exists from now on |
| `PAUSED`   | CLIENT PAUSE or a write stall applies; an overdue stall refuses the command |
| `LATER`    | an earlier command of the session must finish first |
| `COMMITTING` | a session command that could miss an acknowledged write (`attempt`, `report_barrier`) |
| `BEHIND`   | it reports on local data (INFO), and the session's writes are not yet applied locally |
| `HERE`     | a session or node command, or a data command that this node may serve |
| `MOVED`    | `redirect moved` sends the client to the leader (`redirect`) |
| `HERE`     | MULTI queues it |
| `STALE_READ` | a read that accepts stale local data (`read-consistency stale`, READONLY) |
| `NO_DATA`  | an `allow-stale` script after the wait for a leader timed out; it runs without data |
| `INDEX`    | a local read after obtaining a read index (`read_index`) |
| `LEADER`   | anything else, including reads without a local replica, is forwarded (`forwarder`) |

Near the memory limit, `LATER` takes precedence: the session's pending writes determine whether its next command is
rejected. The same holds behind an EXEC that has changed the connection (`exec_undo`).

Data commands that `Admission.admit_run` has admitted skip this table if their destination is certain.
"""

from __future__ import annotations

import enum
from typing import NamedTuple

from redraft.commands import errors
from redraft.commands.command import Command, Kind
from redraft.commands.traits import (
    AFTER_COMMITS,
    AFTER_REPLIES,
    ASKS_PEERS,
    AWAITS_LEADER,
    EXECUTES_QUEUE,
    IN_PLACE,
    REPORTS_DATA,
    SUBSCRIBES,
)
from redraft.error_codes import NO_LEADER
from redraft.errors import CommandError
from redraft.ids import NO_NODE
from redraft.levels import PEER_QUERIES
from redraft.node.base.state import ShardState
from redraft.node.dispatch.transaction_plan import Queued
from redraft.node.dispatch.write_order import WriteOrder
from redraft.node.local_replica import LocalReplica
from redraft.node.replica.min_replicas import TOO_FEW_REPLICAS, needs_replicas
from redraft.node.resources import NodeResources
from redraft.node.sessions.level_wait import LevelPendingError
from redraft.node.sessions.session import HOLDS_PENDING, Session
from redraft.node.sessions.time_slices import CHECK_INTERVAL_NS, walk_ns
from redraft.slots import key_slot


class Destination(enum.Enum):
    """Where a command is executed, or why it is not. The table in the module's docstring explains each value."""

    IGNORED = "ignored"
    LATER = "later"
    LEVEL_UNKNOWN = "level unknown"
    UNROUTED = "unrouted"
    PAUSED = "paused"
    REFUSED = "refused"
    COMMITTING = "committing"
    BEHIND = "behind"
    HERE = "here"
    MOVED = "moved"
    STALE_READ = "own data"
    NO_DATA = "no data"
    INDEX = "index"
    LEADER = "leader"


class Resolved(NamedTuple):
    """The resolver's decision for one command."""

    where: Destination
    command: Command | None = None
    """The command; None if it is unknown or was not looked up."""
    error: CommandError | None = None
    """The error reply for a rejected or redirected command."""


IGNORED = Resolved(Destination.IGNORED)
LATER = Resolved(Destination.LATER)
_REPORTS = REPORTS_DATA, AFTER_COMMITS


class Resolver:
    """Decides where each incoming command executes."""

    def __init__(self, node: NodeResources[ShardState], state: LocalReplica) -> None:
        self.barrier = node.report_barrier
        self._undecided = node.registry.exec_undo.pending
        self._node = node
        self._state = state
        self._shard = state.shard
        self._admission = node.policy.admission
        self._bootstrap = node.network.bootstrap
        self._level_wait = node.policy.level_wait
        self._pause = node.clients.pause
        self._peers = node.peers
        self._redirect = state.redirect
        self._memory_quota = state.memory_quota
        self._scripts = state.scripts
        self._slot_map = node.slot_map
        self._min_replicas = node.policy.min_replicas
        self.write_order = WriteOrder(node.table, state.scripts.sources.declares_no_writes)

    def resolve(self, session: Session, argv: list[bytes], *, may_serve: bool, in_shard: bool = True) -> Resolved:
        """Decide where a command executes. `may_serve` says whether this node holds a read permit. `in_shard` is
        false if the command may belong to other shards."""
        node = self._node
        if session.close_after_reply or session.closed:
            return IGNORED
        if session.segments and (session in self._undecided or self._memory_quota.may_be_full()):
            return LATER
        try:
            # Renamed commands and feature levels are checked on the client's node, not again after forwarding.
            command = node.table.lookup_forwarded(argv) if session.is_internal else node.table.lookup_any_level(argv)
            session.last_command = command
            self._admission.admit(session, command, argv, self._memory_quota)
            if command.level > node.table.level and not session.is_internal:
                self._level_wait.check_may_wait(command, node.table.level)
                return LATER if session.segments else Resolved(Destination.LEVEL_UNKNOWN, command)
        except LevelPendingError:
            return LATER if session.segments else Resolved(Destination.LEVEL_UNKNOWN, command)
        except CommandError as error:
            return Resolved(Destination.REFUSED, None, error.as_reply())
        if command.handler is None:  # a container named without a sub-command
            return Resolved(Destination.REFUSED, command, errors.wrong_arity(command.name))
        if command.is_coordinated and in_shard and not session.is_internal:
            node.routing_needed.emit()
            return Resolved(Destination.UNROUTED, command)
        if session.write_refusal is not None and self.write_order.refuses(session, argv):
            return Resolved(Destination.REFUSED, command, self.write_order.error(session))
        if self._min_replicas.refusing and in_shard and self._lacks_replicas([(command, argv)]):
            return Resolved(Destination.REFUSED, command, CommandError(TOO_FEW_REPLICAS))
        if self._pause.defers_writes and self._pause.defers(
            session, command, argv, self._scripts.sources.declares_no_writes
        ):
            if self._pause.refuses_writes:
                return Resolved(Destination.REFUSED, command, CommandError(NO_LEADER))
            return Resolved(Destination.PAUSED, command)
        if session.segments and _waits_for_replies(session, command, argv):
            return LATER
        if session.segments and walk_ns(self._shard.keyspace, session, command, argv) >= CHECK_INTERVAL_NS:
            return LATER
        if session.unapplied_commits and _waits_for_commits(command):
            return LATER if session.segments else Resolved(Destination.COMMITTING, command)
        if _reports(session, command):
            if self.barrier.take_pass(session):
                may_serve = may_serve or not command.needs_leader  # after `BEHIND` it would meet the barrier again
            elif self.barrier.delays(session, self._shard.group if _may_be_behind(session, command) else None):
                return LATER if session.segments else Resolved(Destination.COMMITTING, command)
        if may_serve or node.loading:
            return Resolved(Destination.HERE, command)
        return self._resolve_without_permit(session, command, argv)

    def _lacks_replicas(self, calls: Queued) -> bool:
        """Whether `min-replicas-to-write` refuses any of these calls before it runs."""
        return self._min_replicas.refuses(self._shard) and any(
            needs_replicas(command) or self._scripts.sources.declares_writes(command, argv) for command, argv in calls
        )

    def _resolve_without_permit(self, session: Session, command: Command, argv: list[bytes]) -> Resolved:
        """Continue `resolve` without a read permit: this node is not the leader, or cannot confirm that it is."""
        if AWAITS_LEADER in command.traits and session.multi is None and self._redirect.leader() == NO_NODE:
            return Resolved(Destination.LEADER, command)
        if not command.needs_leader or (ASKS_PEERS in command.traits and self._can_ask_other_leaders()):
            is_behind = _may_be_behind(session, command) and self._lacks_writes_of(session)
            return Resolved(Destination.BEHIND if is_behind and self._shard.has_data else Destination.HERE, command)
        if (error := self.maybe_moved(session, command, argv)) is not None:
            return Resolved(Destination.MOVED, command, error)
        if session.multi is not None:
            return Resolved(Destination.HERE, command)
        if session.segments and session.segments[0].batch is HOLDS_PENDING:
            return LATER  # a read may not need the leader once the hold has ended
        if command.kind is Kind.DATA_READ and not session.segments and self._shard.has_data:
            if self._may_read_stale(session, command, argv):
                return Resolved(Destination.STALE_READ, command)
            if self._peers.linked(self._shard.raft.leader_id) and not self._node.is_apply_behind:
                return Resolved(Destination.INDEX, command)
        return Resolved(Destination.NO_DATA if self.runs_without_data(command, argv) else Destination.LEADER, command)

    def _can_ask_other_leaders(self) -> bool:
        return self._node.table.level >= PEER_QUERIES and any(
            shard_ctx.shard.raft.leader_id != NO_NODE
            for shard_ctx in self._node.listed_shards()
            if shard_ctx is not self._state
        )

    def runs_without_data(self, command: Command, argv: list[bytes]) -> bool:
        """Whether the command is an `allow-stale` script and the wait for a leader has timed out."""
        return self._state.is_leaderless and self._scripts.allows_stale(command, argv)

    def resolve_queue(self, session: Session, queued: Queued, *, may_serve: bool) -> Resolved:
        """Like `resolve`, for a whole transaction at its EXEC."""
        if self._min_replicas.refusing and self._lacks_replicas(queued):
            return Resolved(Destination.REFUSED, None, errors.exec_aborted_by(CommandError(TOO_FEW_REPLICAS)))
        if may_serve:
            return Resolved(Destination.HERE)
        leader_commands = [(command, argv) for command, argv in queued if command.needs_leader]
        if not leader_commands and not session.watch.needs_leader():
            return Resolved(Destination.HERE)
        reads_here = not session.watch.needs_leader() and not self._lacks_writes_of(session)
        if reads_here and all(self._may_read_stale(session, command, argv) for command, argv in leader_commands):
            return Resolved(Destination.STALE_READ)
        for command, argv in leader_commands:
            if (error := self.maybe_moved(session, command, argv)) is not None:
                return Resolved(Destination.MOVED, command, error)
        return Resolved(Destination.LEADER)

    def _lacks_writes_of(self, session: Session) -> bool:
        """Whether this node has yet to apply a write that it has acknowledged to a session."""
        shard = self._shard
        return session.written.get(shard.group, 0) > shard.applied.index

    def maybe_moved(self, session: Session, command: Command, argv: list[bytes]) -> CommandError | None:
        """Return the redirect for a command, or None if this node handles it. Internal sessions are never
        redirected."""
        is_clients_own = session.parent is None and not session.is_internal
        if not (session.gets_redirects(self._node.settings) and is_clients_own) or self._may_read_stale(
            session, command, argv
        ):
            return None
        error = self._redirect.maybe_error(command, argv)
        if error is not None:
            session.forwarding.redirected_ms = self._node.steady_ms
        return error

    def _may_read_stale(self, session: Session, command: Command, argv: list[bytes]) -> bool:
        """Whether a command may be served as a stale read. Never during bootstrap, since the node may have lost its
        data."""
        if not session.accepts_stale(self._node.settings) or self._bootstrap.in_progress or not self._shard.has_data:
            return False
        return command.kind is Kind.DATA_READ and not command.blocks(argv) and self._has_slots(command, argv)

    def _has_slots(self, command: Command, argv: list[bytes]) -> bool:
        """Whether the locally applied log assigns the command's slots to this shard. Until then, keys may be
        missing."""
        table = self._node.config.metadata
        shard = self._shard
        ownership = shard.keyspace.ownership
        if not table.moves and table.epoch_of(shard.group) <= (1 if ownership is None else ownership.epoch):
            return True
        slots = self._slot_map.slots_by_log(shard)
        try:
            return all(key_slot(argv[position]) in slots for position in command.key_positions(argv))
        except CommandError:
            return True  # the command will be rejected


def _reports(session: Session, command: Command) -> bool:
    """Whether a command is a report (`report_barrier`), or executes a queued one."""
    if session.multi and EXECUTES_QUEUE in command.traits:
        return any(not queued.traits.isdisjoint(_REPORTS) for queued, _ in session.multi)
    return not command.traits.isdisjoint(_REPORTS)


def _may_be_behind(session: Session, command: Command) -> bool:
    """Whether `BEHIND` makes a command wait for the session's writes to the resolver's shard."""
    return REPORTS_DATA in command.traits and session.multi is None


def _waits_for_commits(command: Command) -> bool:
    """Whether a command could observe a transaction's progress without meeting its locks."""
    return command.kind is Kind.SESSION and command.group not in ("connection", "pubsub", "transactions")


def _waits_for_replies(session: Session, command: Command, argv: list[bytes]) -> bool:
    """Whether a command must wait for the session's pending replies. EXEC waits while a write to a watched key is in
    flight: it may be the session's own, and may be a no-op."""
    if session.unconfirmed:
        return SUBSCRIBES not in command.traits
    if EXECUTES_QUEUE in command.traits:
        return session.watch.suspect is not None and not session.watch.suspect.applied
    if AFTER_REPLIES in command.traits or IN_PLACE in command.traits:
        return True
    return session.multi is None and command.blocks(argv)
