"""One try of a group of cross-shard blocking commands: it pops for each in turn, and registers the rest."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from functools import partial
from itertools import dropwhile, islice
from typing import NamedTuple

from redraft.commands.blocking_calls import BlockingCall
from redraft.commands.command import Command, Reply
from redraft.commands.errors import UNBLOCKED_BY_CHANGE, WRONG_TYPE
from redraft.commands.placeholders import IS_FIRST, IS_LAST, IS_PRESENT, removal
from redraft.error_codes import UNKNOWN_OUTCOME
from redraft.errors import CommandError
from redraft.ids import NodeId
from redraft.keyspace.key_set import KeySet
from redraft.node.base.slot_map import SlotMap
from redraft.node.base.timers import Timer
from redraft.node.sessions.pause import changes_data
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.node.transport.transaction_messages import Granted
from redraft.resp.reply import NIL_ARRAY, PairMap, Status
from redraft.sharding.transactions.blocking.groups import ALL_SHARDS, Layout, Wait, WaitGroup
from redraft.sharding.transactions.client_operations import SPECULATIVE_WEIGHT
from redraft.sharding.transactions.execution import Execution, UnitState
from redraft.sharding.transactions.operation import Operation
from redraft.sharding.transactions.prediction.calls import ShardCalls
from redraft.slots import key_slot

MAX_WAITS = 128
"""The most waits that one try serves."""
MAX_NEW_READERS = 32
"""The size of a group of XREADGROUP calls at its first try, in which each of them reads all its streams."""
WEIGHT_PER_KEY = 10
"""A try may test a key, pop from it and add a placeholder, first speculatively and then through the log."""
WEIGHT_PER_WAIT = 5


class Registration(NamedTuple):
    """The placeholders that stand for the waits which have got nothing."""

    group: WaitGroup
    """The group that was tried, or the one that they join."""
    call: BlockingCall
    """The blocking call, with `$` resolved."""
    time_ms: int
    layout: Layout
    is_shared: bool


class TryOperation(Operation):
    """One try of a group of waits. When it ends, it passes itself to `on_end`. Its session only collects the log
    indexes of its writes."""

    def __init__(
        self,
        session: Session,
        group: WaitGroup,
        ahead: WaitGroup | None,
        node: NodeId,
        slot_map: SlotMap,
        on_end: Callable[[TryOperation], None],
        *,
        only_restores: bool,
    ) -> None:
        """A new group joins the one `ahead` if no other waiter stands between them. A try that `only_restores`
        placeholders locks a destination only for an expected element, so that the tries of a crowd need only the
        source's shard and share a batch. A first try locks one in each shard, so that any of them can refuse a new
        move."""
        super().__init__(session)
        self.is_speculative = True
        self.declares_no_writes = not changes_data(group.command)
        self.weight = SPECULATIVE_WEIGHT + WEIGHT_PER_KEY * len(group.call.keys)
        reads_all = group.call.reads_streams and not group.began_ms
        self.weight += WEIGHT_PER_WAIT * min(len(group.waits), MAX_WAITS) * (len(group.call.keys) if reads_all else 1)
        self.serves_waiter = group.began_ms > 0
        self.group = group
        self._ahead = ahead
        self._node = node
        self._on_end = on_end
        self._expected = min(group.supply, MAX_WAITS)
        group.supply = 0
        moves: list[Wait] = []
        if group.call.has_destination:
            moves += islice(group.waits, self._expected or int(not only_restores))
            if not group.began_ms:
                moves += _first_move_to_each_shard(group, slot_map)
        self._destinations = {wait: wait.call.destination for wait in moves}
        """The destinations that the try locks, by move. They are fixed here, since `plan` may be called again while the
        locks are held."""
        self.max_added = len(self._destinations) * group.call.demand
        self.may_add_more = False
        self.has_started = False
        self.is_urgent = False
        """Whether a key may be reserved for it."""
        self.only_first_key = False
        """Whether it locks and tries no other key. If that has nothing, a full try follows."""
        self.must_divide = False
        """Whether a refusal may concern only some of the destinations."""
        self.timer: Timer | None = None
        self.error: CommandError | None = None
        """The reply to all the group's waits, if the try has failed."""
        self.visited: dict[Wait, UnitState] = {}
        """The waits that any run has reached."""
        self.stale_shards: set[int] = set()
        """The `stale_shards` of the group that this try's registration answers."""
        self._reset()

    def _reset(self) -> None:
        self.group.replies = {}
        self.registration: Registration | None = None
        self.removed_from: set[int] = set()
        self.supply = 0
        """For how many moves, whose destinations it has not locked, elements are left."""
        self._layout: Layout = {}
        self._popped_from: set[int] = set()
        self._empty: set[bytes] = set()
        """The keys that have nothing for it. That lasts, since pops serve no other waiter."""
        self._unreserved: set[bytes] = set()
        self._read: set[bytes] = set()
        """The streams that the last wait has read."""
        self._places: dict[int, int] = {}

    def plan(self, slot_map: SlotMap) -> None:
        group = self.group
        keys = () if self._is_void() else (*group.call.keys, *self._destinations.values())
        keys = keys[:1] if self.only_first_key else keys
        self.shards = {slot_map.owners[key_slot(key)] for key in keys}
        self.keys = KeySet(writes={(group.database, key) for key in keys})  # it changes their waiters

    @property
    def kind(self) -> Hashable:
        # A push in the same batch would not know of its placeholder.
        return super().kind, TryOperation, self.group.call.has_destination

    def _is_void(self) -> bool:
        return self.error is not None or self.must_divide or not self.group.waits

    def run(self, execution: Execution) -> None:
        self._reset()
        if self._is_void() or not self.shards:
            return
        group = self.group
        self.stale_shards |= group.stale_shards  # the locks cover whatever has caused these wake-ups
        group.stale_shards.clear()
        group.supply = 0  # the run finds it out; a later try that only restores placeholders must expect nothing
        for index, key in enumerate(group.call.keys):
            self._layout.setdefault(execution.shard_of(key), []).append(index)
        replies = {}
        for wait in islice(group.waits, MAX_WAITS):
            state = self.visited.get(wait) or self.visited.setdefault(wait, UnitState())
            if wait.is_cancelled:
                continue
            reply = state.refusal or execution.run_unit(state, partial(self._try, execution, wait))
            if reply is NO_REPLY or reply is None:  # None ends a prediction, or the locked keys
                break
            replies[wait] = reply
        else:
            self.supply = MAX_WAITS
        group.replies = {} if execution.is_predicting else replies

    def _try(self, calls: Execution, wait: Wait) -> Reply:
        group = self.group
        try:
            reply = self._take(calls, wait)
        except CommandError as error:
            reply = error.as_reply()
        if reply is NO_REPLY:
            if wait.early_reply is not NO_REPLY and len(group.waits) == 1:
                return wait.early_reply  # it has timed out before its first try
            if group.call.reads_streams and not group.began_ms:
                self._poll_behind(calls, wait)
            return self._register(calls)
        if reply is not None and group.call.consumes and wait is next(reversed(group.waits)):
            # The other placeholders are withdrawn later, so a pop from the first key needs no prepare step.
            self.removed_from = group.layout.keys() & self._layout.keys() & calls.used.keys()
            for shard in sorted(self.removed_from):
                calls.call(shard, group.database, removal(group.token, self._keys_in(shard), retries=False))
        return reply

    def _keys_in(self, shard: int) -> list[bytes]:
        return [self.group.call.keys[index] for index in self._layout[shard]]

    def _take(self, calls: Execution, wait: Wait) -> Reply:
        """Pop from the first key that has data, or read all streams. Returns NO_REPLY if there is nothing."""
        call = wait.call
        wait.took_ns = 0
        if call.reads_streams:
            return self._read_streams(calls, wait)
        for index, key in enumerate(call.keys):
            if key in self._empty:
                continue
            shard = calls.shard_of(key)
            if self._is_first(calls, shard) or not self._skips(calls, call, index):
                reply = self._move(calls, wait) if call.has_destination else self._execute(calls, wait, [index])
                if reply is not NO_REPLY and not self._ignores(calls, call, index, reply):
                    self._popped_from.add(shard)
                    return reply
            if self.only_first_key:
                return None
            self._empty.add(key)
        return NO_REPLY

    def _move(self, calls: Execution, wait: Wait) -> Reply:
        """Returns None if it needs a destination that is not locked. A source with too few elements needs none."""
        (source,) = wait.call.keys
        is_locked = wait in self._destinations
        if not (is_locked and self._expected):
            length = calls.call(calls.shard_of(source), self.group.database, [b"LLEN", source], is_counted=False)
            if isinstance(length, CommandError):
                return length
            if isinstance(length, int) and length < wait.call.minimum:
                return NO_REPLY
            if not is_locked:
                self.supply = wait.call.count_served(length) if isinstance(length, int) else 0
                return None
        return self._execute(calls, wait, [0])

    def _read_streams(self, calls: Execution, wait: Wait) -> Reply:
        call = wait.call
        usable = []
        for index, key in enumerate(call.keys):
            if key in self._unreserved or not (key in self._empty or self._skips(calls, call, index)):
                usable.append(index)
        self._read = {call.keys[index] for index in usable}
        reply = self._execute(calls, wait, usable) if usable else NO_REPLY
        if isinstance(reply, PairMap) and len(self.group.waits) > 1:
            found = self._read.intersection([key for key, _ in reply])
            self._popped_from.update(map(calls.shard_of, found))
            if self.group.began_ms and not call.may_omit_streams:
                self._empty = {*call.keys} - found
            self._unreserved = {
                key for key in sorted(self._read - self._empty) if self._is_first(calls, calls.shard_of(key))
            }
        return reply

    def _poll_behind(self, calls: Execution, first: Wait) -> None:
        """Have the later waits read the streams that had nothing for one, which creates their consumers."""
        for wait in dropwhile(lambda earlier: earlier is not first, self.group.waits):
            if wait is first or wait.is_cancelled:
                continue
            for index, key in enumerate(wait.call.keys):
                if key in self._read:
                    self._execute(calls, wait, [index])

    def _ignores(self, calls: ShardCalls, call: BlockingCall, index: int, reply: Reply) -> bool:
        """Whether a pop stays blocked although a key has the wrong type. Redis would retry it only for an element."""
        if not (self.group.began_ms and isinstance(reply, CommandError) and reply.text == WRONG_TYPE):
            return False
        later = range(index, len(call.keys))
        return self._skips(calls, call, index) or not any(self._has_data(calls, call, position) for position in later)

    def _has_data(self, calls: ShardCalls, call: BlockingCall, index: int) -> bool:
        key = call.keys[index]
        found = calls.call(calls.shard_of(key), self.group.database, [b"TYPE", key], is_counted=False)
        return isinstance(found, Status) and found.text == call.type_name and not self._skips(calls, call, index)

    def _execute(self, calls: Execution, wait: Wait, indexes: list[int]) -> Reply:
        group = self.group
        reply, took_ns = calls.run_step(wait.session, group.command, wait.call.restricted_to(indexes), group.database)
        wait.took_ns += took_ns
        return NO_REPLY if reply is None or reply is NIL_ARRAY else reply

    def _is_first(self, calls: ShardCalls, shard: int) -> bool:
        """Whether nothing in a shard can be reserved for other waiters. One question then serves all waits."""
        if self._ahead is not None:
            return self._place(calls, shard, self._ahead) & (IS_FIRST | IS_PRESENT) == IS_FIRST
        is_bulk = self.group.is_shared or len(self.group.waits) > 1
        return is_bulk and bool(self._place(calls, shard, self.group) & IS_FIRST)

    def _place(self, calls: ShardCalls, shard: int, group: WaitGroup) -> int:
        if shard not in self._places:
            argv = [b"REDRAFT", b"WAIT-PLACE", b"%d" % group.token, *self._keys_in(shard)]
            place = calls.call(shard, group.database, argv)
            self._places[shard] = place if isinstance(place, int) else 0
        return self._places[shard]

    def _skips(self, calls: ShardCalls, call: BlockingCall, index: int) -> bool:
        shard = calls.shard_of(call.keys[index])
        reply = _call(calls, shard, b"WAIT-SKIPS", self.group, call.restricted_to([index]))
        if isinstance(reply, CommandError):
            raise reply
        return bool(reply == 1)

    def _register(self, calls: ShardCalls) -> Reply:
        """Add the placeholders. Returns NO_REPLY, or the error with which the shards refuse a read of streams."""
        group = self.group
        ahead = self._ahead
        layout = self._layout
        if ahead is not None and ahead.waits and all(self._place(calls, shard, ahead) & IS_LAST for shard in layout):
            group = ahead
            layout = {}
            is_shared = True
            for index, key in enumerate(ahead.call.keys):
                layout.setdefault(calls.shard_of(key), []).append(index)
            shards = set() if ahead.is_shared else {*layout}
        else:
            is_shared = group.is_shared or len(group.waits) > 1
            shards = {*layout}
            if self._popped_from and layout == group.layout and ALL_SHARDS not in self.stale_shards:
                shards &= self.stale_shards | self._popped_from
        call = group.call if calls.table.follows_redis_8() else group.call.as_blocked()
        resolved = call.argv.copy()
        for shard in filter(shards.__contains__, layout):
            arguments = [b"%d" % self._node, *call.as_placeholder(layout[shard])]
            ids = _call(calls, shard, b"WAIT-SHARE" if is_shared else b"WAIT-ADD", group, arguments)
            if call.reads_streams and not calls.is_predicting:
                if isinstance(ids, CommandError):  # an option needs a higher feature level to be logged
                    return ids
                for index, stream_id in zip(layout[shard], ids, strict=True):
                    position = call.id_position(index)
                    if resolved[position] != b"+":
                        resolved[position] = stream_id
        self.registration = Registration(group, call._replace(argv=resolved), calls.time_ms, layout, is_shared)
        return NO_REPLY

    def on_locked(self, grants: Mapping[int, Granted]) -> None:
        for grant in grants.values():
            if grant.is_fenced and self.group.began_ms and self.group.call.consumes:
                self.error = CommandError(UNBLOCKED_BY_CHANGE)

    def refuse(self, errors: Mapping[int, str], only: Callable[[Command], bool] | None = None) -> None:
        if only is not None and (self.group.began_ms or not only(self.group.command)):
            return
        refusing = self.shards & errors.keys()
        if not refusing:
            return
        if self._destinations and self.group.signature is not None:
            self._reset()
            self.must_divide = True
        else:
            self.error = CommandError(errors[min(refusing)])

    def complete(self, replies: list[bytes]) -> None:
        self._on_end(self)

    def fail(self, text: str) -> None:
        if text == UNKNOWN_OUTCOME:  # the other waits have only their placeholders in doubt
            group = self.group
            group.replies = dict.fromkeys(group.replies if group.call.consumes else (), CommandError(text))
            self.removed_from = set()
            group.stale_shards.add(ALL_SHARDS)
        else:
            self._reset()
            self.error = CommandError(text)
        self._on_end(self)


def _first_move_to_each_shard(group: WaitGroup, slot_map: SlotMap) -> list[Wait]:
    first: dict[int, Wait] = {}
    for wait in group.waits:
        first.setdefault(slot_map.owners[key_slot(wait.call.destination)], wait)
    return [*first.values()]


def _call(calls: ShardCalls, shard: int, subcommand: bytes, group: WaitGroup, arguments: list[bytes]) -> Reply:
    argv = [b"REDRAFT", subcommand, b"%d" % group.token, b"%d" % group.began_ms, *arguments]
    return calls.call(shard, group.database, argv)
