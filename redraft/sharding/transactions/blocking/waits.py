"""The cross-shard blocking commands of a node's clients.

Only this node pops for them, so a timeout, CLIENT UNBLOCK or disconnect takes effect at once, unless a pop is already
being committed. The placeholders are removed afterwards.

A wake-up is lost only with a link or a leader, and either loss makes the affected commands try again.

Consumers of the same keys that arrive while one of them has its first try form a group, and are tried together next.
Moves may have different destinations, so their group is divided if one of those is unavailable or refuses a write.

Invariants: a wait is in `_waits` and in its group exactly while it blocks its session; a group has at most one
operation.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable
from functools import partial

from redraft.commands import errors
from redraft.commands.blocking_calls import BlockingCall, parse_blocking
from redraft.commands.command import Command, Reply
from redraft.errors import CommandError
from redraft.ids import NO_NODE, NodeId
from redraft.levels import SHARED_WAITS
from redraft.node.base.slot_map import shard_index_of
from redraft.node.base.throttle import Throttle
from redraft.node.replica.access.blocking import TOKEN_BITS
from redraft.node.resources import NodeResources
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.internal_sessions import new_internal_session
from redraft.node.sessions.origin import Origin, SessionKind
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.node.shard_context import ShardContext
from redraft.node.transport.transaction_messages import TransactionMessage, Wake, Withdraw
from redraft.resp.encoder import encode
from redraft.resp.reply import NIL_ARRAY
from redraft.sharding.transactions.blocking.admission import TryAdmission
from redraft.sharding.transactions.blocking.groups import ALL_SHARDS, Wait, WaitGroup
from redraft.sharding.transactions.blocking.operation import MAX_NEW_READERS, MAX_WAITS, Registration, TryOperation
from redraft.sharding.transactions.operation import Operation
from redraft.slots import key_slot
from redraft.values.list import List
from redraft.values.sorted_set import SortedSet

TRIES_PER_TICK = 32
OVERDUE_TIMEOUTS = 2
"""After this many election timeouts, a try that waits for a fault holds up no other waits. One that is only slow
still does, since more tries would make it slower."""


class CrossShardWaits:
    """Blocks sessions, and tries their commands whenever they may succeed."""

    def __init__(
        self,
        node: NodeResources[ShardContext],
        submit: Callable[[Operation], None],
        send: Callable[[NodeId, TransactionMessage], None],
        is_available: Callable[[int], bool],
    ) -> None:
        self._node = node
        self._registry = node.registry
        self._submit = submit
        self._send = send
        self._is_available = is_available
        self._waits: dict[Session, Wait] = {}
        self._groups: dict[int, WaitGroup] = {}
        """The groups that have a wait, by the token of their placeholders."""
        self._starting: dict[Hashable, WaitGroup] = {}
        """By signature, the group whose first try is in progress."""
        self._next: dict[Hashable, WaitGroup] = {}
        """By signature, the group that waits for the end of the first try of the one in `_starting`."""
        self._latest: dict[Hashable, WaitGroup] = {}
        """By signature, the group that has blocked last."""
        self._session = new_internal_session(node.registry, SessionKind.NODE, Origin(node.id), 0)
        self._tries = Throttle(node.scheduler, TRIES_PER_TICK)
        self._admission = TryAdmission(self._start_try)

    def add_shard(self, shard_ctx: ShardContext) -> None:
        """Follow a shard's leader changes."""
        shards = {shard_ctx.shard_index}
        shard_ctx.leadership.lost.subscribe(partial(self._retry_in, shards))
        shard_ctx.leadership.peer_deposed.subscribe(lambda _: self._retry_in(shards))

    def start(self, session: Session, command: Command, argv: list[bytes]) -> bool:
        """Execute a blocking command. The session must have no pending write. Returns False for invalid arguments,
        with which the call fails like any other."""
        began_ms = session.forwarding.wait_began_ms
        session.forwarding.wait_began_ms = 0
        try:
            call = parse_blocking(argv)
        except CommandError:
            return False
        if not call.consumes:
            began_ms = 0  # XREAD needs no queue position, and its first try resolves `$`
        group = self._group_for(session, command, call, began_ms)
        wait = Wait(session, argv, call, group, began_ms)
        self._waits[session] = wait
        group.waits[wait] = None
        blocked = Blocked(
            WaitKind.LEADER,
            on_timeout=partial(self._interrupt, wait, NIL_ARRAY),
            on_error=partial(self._interrupt, wait, CommandError(errors.UNBLOCKED)),
            on_cancel=partial(self._finish, wait, NO_REPLY),
            is_queued=not call.consumes,  # a write before its first try would precede its `$`
        )
        self._registry.block(session, blocked)
        if call.timeout_ms:
            deadline_ns = self._node.clock.monotonic_ns() + call.timeout_ms * 1_000_000
            wait.timer = self._registry.timers.at(deadline_ns, partial(self._end_early, wait, NIL_ARRAY))
        self._start(group)
        return True

    def _group_for(self, session: Session, command: Command, call: BlockingCall, began_ms: int) -> WaitGroup:
        signature: Hashable = None
        awaits_next = not call.reads_streams or (call.consumes and {*call.argv[call.id_position(0) :]} == {b">"})
        if self._node.table.level >= SHARED_WAITS and awaits_next and not began_ms:
            wanted = frozenset(call.keys), call.pops_left, call.demand, call.minimum, call.group, call.claim_ms
            signature = session.database, command.name, wanted
            group = self._next.get(signature)
            if group is not None:
                if not call.reads_streams or len(group.waits) < MAX_NEW_READERS:
                    return group
                self._try(self._next.pop(signature))
        return self._new_group(session.database, command, call, signature, began_ms)

    def _new_group(
        self, database: int, command: Command, call: BlockingCall, signature: Hashable, began_ms: int
    ) -> WaitGroup:
        token = self._node.random.getrandbits(TOKEN_BITS) | 1
        now_ms = self._node.running.now_ms()
        group = WaitGroup(token, database, command, call, signature, began_ms, now_ms)
        self._groups[token] = group
        return group

    def _start(self, group: WaitGroup) -> None:
        if group.signature is not None and self._starting.setdefault(group.signature, group) is not group:
            self._next[group.signature] = group
        else:
            self._try(group, only_first_key=self._expects_first_key(group))

    def _expects_first_key(self, group: WaitGroup) -> bool:
        """Whether one key seems to serve all of a new group's pops, even if the local replica lacks the last one."""
        call = group.call
        key = group.call.keys[0]
        if call.reads_streams or call.has_destination or group.signature is None or group.signature in self._latest:
            return False
        index = self._node.slot_map.owners[key_slot(key)]
        if index >= len(self._node.shards):
            return False
        value = self._node.shards[index].locks.waiter_keys.peek((group.database, key))
        if not isinstance(value, List | SortedSet) or len(value) <= len(group.waits) * call.demand:
            return False
        return all(wait.call.keys[0] == key for wait in group.waits)

    def is_popping(self, session: Session) -> bool:
        """Whether a pop for a session is being committed, so that its wait can no longer be ended."""
        return session in self._waits and self._waits[session].may_have_popped

    def on_wake(self, message: Wake) -> None:
        """Try a group again, or have its stale placeholder removed."""
        shard = shard_index_of(message.group)
        group = self._groups.get(message.token)
        if group is not None:
            group.stale_shards.add(shard)
            if not message.is_removed:  # a node's evicted placeholders are not all first in line
                group.supply = max(group.supply, group.call.count_served(message.supply))
            self._try(group, is_urgent=group.call.consumes and not message.is_removed)
        elif shard < len(self._node.shards):
            self._withdraw(shard, message.token)

    def on_link_lost(self, peer: NodeId) -> None:
        """Retry the commands whose wake-up may have been lost."""
        self._retry_in(
            {shard_ctx.shard_index for shard_ctx in self._node.shards if shard_ctx.shard.raft.leader_id == peer}
        )

    def _retry_in(self, shards: set[int]) -> None:
        for group in self._groups.values():
            if group.layout.keys() & shards or (group.operation is not None and group.operation.shards & shards):
                group.stale_shards.add(ALL_SHARDS)
                self._try(group)

    def _try(self, group: WaitGroup, *, is_urgent: bool = False, only_first_key: bool = False) -> None:
        """Have a group tried, unless a try is in progress. An urgent try is not throttled, since a key may be reserved
        for it."""
        operation = group.operation
        if not isinstance(operation, TryOperation):
            ahead = None if group.began_ms else self._latest.get(group.signature)
            only_restores = group.began_ms > 0 and not is_urgent
            operation = TryOperation(
                self._session, group, ahead, self._node.id, self._node.slot_map, self._on_tried,
                only_restores=only_restores,
            )  # fmt: skip
            group.operation = operation
            operation.only_first_key = only_first_key
            if not is_urgent:
                self._tries.run(partial(self._admission.add, operation))
        if is_urgent and not operation.is_urgent:
            operation.is_urgent = True
            self._admission.add(operation)

    def _start_try(self, operation: TryOperation) -> None:
        group = operation.group
        node = self._node
        if not group.call.consumes:
            for wait in group.waits:
                blocked = wait.session.blocked
                if blocked is not None and blocked.is_queued:
                    blocked.is_queued = False
                    self._registry.census.note(wait.session)
        if not group.began_ms:
            # With less, each part of a crowd would wait for its own election timeout to count as starved. With more, a
            # later push would wait for the whole crowd.
            waited_ms = min(node.running.now_ms() - group.arrived_ms, node.settings.election_timeout)
            operation.waiting_time.count_reserved(waited_ms // node.settings.heartbeat_interval)
        self._set_timer(operation)
        self._submit(operation)

    def _set_timer(self, operation: TryOperation) -> None:
        due_ns = self._node.clock.monotonic_ns() + OVERDUE_TIMEOUTS * self._node.settings.election_timeout * 1_000_000
        operation.timer = self._registry.timers.at(due_ns, partial(self._on_overdue, operation))

    def _on_overdue(self, operation: TryOperation) -> None:
        group = operation.group
        operation.timer = None
        is_unavailable = not all(map(self._is_available, operation.shards))
        if is_unavailable or operation.attempt_state.waits_for_fault:
            self._admission.release(operation)
        if group.call.has_destination and group.signature is not None:
            source = self._node.slot_map.owners[key_slot(group.call.keys[0])]
            obstacles = operation.attempt_state.obstacles
            is_locked = isinstance(obstacles, tuple) and obstacles[0] != source
            if self._is_available(source) and (is_locked or is_unavailable):
                self._admission.release(operation)
                self._divide(group)
                return
        self._set_timer(operation)

    def _divide(self, group: WaitGroup) -> None:
        """Give each wait its own group, unless its move may be committing."""
        for wait in [wait for wait in group.waits if not wait.may_have_popped]:
            del group.waits[wait]
            wait.group = self._new_group(group.database, group.command, wait.call, None, wait.began_ms)
            wait.group.waits[wait] = None
            self._try(wait.group)
        if self._latest.get(group.signature) is group:
            del self._latest[group.signature]
        if not group.waits:
            self._end(group)
        self._start_next(group)

    def _on_tried(self, operation: TryOperation) -> None:
        """Answer the waits that a try has served, and decide what the rest of its group does next."""
        group = operation.group
        written = operation.session.written
        operation.session.written = {}
        if operation.timer is not None:
            operation.timer.cancel()
            operation.timer = None
        for shard in operation.removed_from:
            group.layout.pop(shard, None)
        replies = group.replies if operation.error is None else dict.fromkeys(group.waits, operation.error)
        for wait, reply in replies.items():
            for shard_group, index in written.items():
                wait.session.note_written(shard_group, index)
            self._finish(wait, reply)
        group.replies = {}
        for wait in operation.visited:
            if wait.group is group and wait.is_cancelled:
                self._finish(wait, wait.early_reply)
        if operation.registration is not None:
            self._on_registered(group, operation.registration)
        elif operation.error is None:
            group.stale_shards |= {ALL_SHARDS} if operation.removed_from else operation.stale_shards
        group.operation = None
        group.supply = max(group.supply, operation.supply)
        self._admission.release(operation)
        if operation.must_divide:
            self._divide(group)
        if not group.waits:
            self._end(group)
        elif group.stale_shards or operation.registration is None:
            self._try(group, is_urgent=group.call.consumes)
        if group.began_ms or not group.waits:
            self._start_next(group)

    def _start_next(self, group: WaitGroup) -> None:
        if self._starting.get(group.signature) is group:
            del self._starting[group.signature]
            following = self._next.pop(group.signature, None)
            if following is not None:
                following.supply = 0 if group.began_ms else MAX_WAITS
                self._start(following)

    def _on_registered(self, group: WaitGroup, registration: Registration) -> None:
        """Record the placeholders that a try has added, or move its waits to the group that they have joined."""
        owner = registration.group
        is_first = not group.began_ms
        waits = group.waits
        group.began_ms = group.began_ms or registration.time_ms
        for wait in waits if is_first or len(waits) == 1 else ():
            wait.began_ms = wait.began_ms or group.began_ms
            if not wait.call.consumes:
                wait.call = registration.call
            elif wait.call.demand != registration.call.demand:
                wait.call = wait.call.as_blocked()
        if owner is group or owner.token not in self._groups:
            if owner is group:
                group.call = registration.call
                group.layout = registration.layout
                group.is_shared |= registration.is_shared
            else:  # those that it was to join have left meanwhile
                group.stale_shards.add(ALL_SHARDS)
            if is_first and group.signature is not None:
                self._latest[group.signature] = group
        else:
            owner.is_shared = True
            group.waits = OrderedDict()
            for wait in waits:
                wait.group = owner
                owner.waits[wait] = None
            if group.stale_shards:
                owner.stale_shards.add(ALL_SHARDS)
                self._try(owner)
        if is_first:
            for wait in [wait for wait in waits if wait.is_cancelled]:
                self._finish(wait, wait.early_reply)

    def _interrupt(self, wait: Wait, reply: Reply) -> None:
        wait.is_interrupted = True
        self._end_early(wait, reply)

    def _end_early(self, wait: Wait, reply: Reply) -> None:
        if wait.early_reply is NO_REPLY:
            wait.early_reply = reply
        if wait.is_cancelled and not wait.may_have_popped:
            self._finish(wait, wait.early_reply)

    def _finish(self, wait: Wait, reply: Reply) -> None:
        """End a wait, unless it has ended."""
        group = wait.group
        if wait not in group.waits:
            return
        del group.waits[wait], self._waits[wait.session]
        if wait.timer is not None:
            wait.timer.cancel()
            wait.timer = None
        if not group.waits:
            self._end(group)
        self._count(group.command, reply)
        self._node.stats.recorder.record_speculated(wait.session, group.command, wait.argv, wait.took_ns)
        self._registry.unblock(wait.session, reply)

    def _end(self, group: WaitGroup) -> None:
        """Forget an empty group. A try that is still running ends it again, with any placeholders that it adds."""
        for shard in sorted(group.layout):
            self._withdraw(shard, group.token)
        group.layout = {}
        self._groups.pop(group.token, None)
        for groups in self._next, self._latest:
            if groups.get(group.signature) is group:
                del groups[group.signature]

    def _count(self, command: Command, reply: Reply) -> None:
        """Count a call. Only an error needs to be encoded for that."""
        self._node.stats.recorder.record_replies(
            command, [encode(reply if isinstance(reply, CommandError) else None, 2)]
        )

    def _withdraw(self, shard_index: int, token: int) -> None:
        shard = self._node.shards[shard_index].shard
        leader = shard.raft.leader_id
        # A leader that this node has not heard from may still be in office.
        for node in sorted(self._node.network.members.of_shard(shard)) if leader == NO_NODE else [leader]:
            self._send(node, Withdraw(shard.group, token))

    def check(self) -> None:
        """Assert the invariants."""
        assert self._waits == {wait.session: wait for group in self._groups.values() for wait in group.waits}
        assert all(session.blocked is not None for session in self._waits)
        assert all(group.operation is not None for group in self._starting.values())
        for group in self._groups.values():
            assert group.waits
            is_next = self._next.get(group.signature) is group and group.signature in self._starting
            assert is_next or group.operation is not None or (group.layout and not group.stale_shards)
