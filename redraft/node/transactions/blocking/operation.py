"""One try of a cross-shard blocking command: it returns data, or leaves a placeholder in each shard."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from dataclasses import dataclass, field
from functools import partial

from redraft.commands.blocking_calls import BlockingCall
from redraft.commands.command import Command, Reply
from redraft.commands.lock_keys import keys_of
from redraft.commands.placeholders import removal
from redraft.error_codes import UNKNOWN_OUTCOME
from redraft.errors import CommandError
from redraft.ids import NodeId
from redraft.keyspace.key_set import KeySet
from redraft.node.base.slot_map import SlotMap
from redraft.node.base.timers import Timer
from redraft.node.sessions.pause import changes_data
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.node.transactions.client_operations import SPECULATIVE_WEIGHT
from redraft.node.transactions.execution import Execution, UnitState
from redraft.node.transactions.footprint import shards_of
from redraft.node.transactions.operation import Operation
from redraft.node.transactions.prediction.calls import ShardCalls
from redraft.resp.reply import NIL_ARRAY

WEIGHT_PER_KEY = 10
"""A try may test a key, pop from it and add a placeholder, first speculatively and then through the log."""


@dataclass(slots=True)
class Wait:
    """A blocking command, from its arrival until its reply."""

    session: Session
    database: int
    command: Command
    argv: list[bytes]
    call: BlockingCall
    """What each try executes. Unlike in `argv`, `$` is resolved once it has blocked."""
    token: int
    began_ms: int
    """When it first blocked, on the replicated clock; 0 before that."""
    shards: set[int] = field(default_factory=set)
    """The shards that may have a placeholder."""
    operation: TryOperation | None = None
    """The try in progress."""
    needs_retry: bool = False
    """Whether it was woken during that try."""
    early_reply: Reply = NO_REPLY
    """The reply after a timeout or CLIENT UNBLOCK, unless that try returns data."""
    is_interrupted: bool = False
    """Whether it was ended by CLIENT UNBLOCK, the end of the client's input, or shutdown."""
    timer: Timer | None = None
    took_ns: int = 0
    """The execution time of the last try."""

    @property
    def is_cancelled(self) -> bool:
        """Whether nothing may be popped for it any more. However short its timeout, a command gets one try."""
        has_timed_out = self.began_ms > 0 and self.early_reply is not NO_REPLY
        return has_timed_out or self.is_interrupted or self.session.closed or self.session.killed


class TryOperation(Operation):
    """Updates the wait, and calls `on_end` with the client's reply, or with NO_REPLY if it has to keep waiting."""

    def __init__(self, wait: Wait, node: NodeId, on_end: Callable[[Wait, Reply], None]) -> None:
        super().__init__(wait.session)
        self.is_speculative = True
        self.declares_no_writes = not changes_data(wait.command)
        self.weight = SPECULATIVE_WEIGHT + WEIGHT_PER_KEY * len(wait.call.keys)
        self.serves_waiter = wait.began_ms > 0
        self._wait = wait
        self._node = node
        self._on_end = on_end
        self._state = UnitState()
        self._reply: Reply = NO_REPLY
        self._removed_from: set[int] = set()
        self._registration: tuple[BlockingCall, int, set[int]] | None = None
        """The call with `$` resolved, the time and the shards, if the last run added placeholders."""

    @property
    def may_have_popped(self) -> bool:
        """Whether the last run found data, so that the wait cannot end before this operation does."""
        return self._reply is not NO_REPLY

    def plan(self, slot_map: SlotMap) -> None:
        wait = self._wait
        self.shards = set() if self._is_void() else {*shards_of(slot_map, wait.command, wait.call.argv)}
        named = keys_of([(wait.command, wait.call.argv, wait.database)] if self.shards else ())
        self.keys = KeySet(writes=named.names())  # it changes their waiters

    @property
    def kind(self) -> Hashable:
        return super().kind, TryOperation  # a push in the same batch would not know of its placeholder

    def _is_void(self) -> bool:
        return self._state.refusal is not None or self._wait.is_cancelled

    def run(self, execution: Execution) -> None:
        self._reply, self._registration = NO_REPLY, None
        if not self._is_void():
            reply = execution.run_unit(self._state, partial(self._try, execution))
            self._reply = NO_REPLY if execution.is_predicting else reply

    def _try(self, calls: Execution) -> Reply:
        wait = self._wait
        by_shard: dict[int, list[int]] = {}
        for index, key in enumerate(wait.call.keys):
            by_shard.setdefault(calls.shard_of(key), []).append(index)
        try:
            reply = self._take(calls)
        except CommandError as error:
            reply = error.with_traceback(None)
        if reply is NO_REPLY:
            self._register(calls, by_shard)
        else:
            # The other placeholders are withdrawn later, so a pop from the first key needs no prepare step.
            self._removed_from = wait.shards & by_shard.keys() & calls.used.keys()
            for shard in sorted(self._removed_from):
                keys = [wait.call.keys[index] for index in by_shard[shard]]
                calls.call(shard, wait.database, removal(wait.token, keys, retries=False))
        return reply

    def _take(self, calls: Execution) -> Reply:
        """Pop from the first key that has data, or read all streams. Returns NO_REPLY if there is nothing."""
        wait, call = self._wait, self._wait.call
        wait.took_ns = 0
        usable = (index for index in range(len(call.keys)) if not self._skips(calls, index))
        for indexes in [list(usable)] if call.reads_streams else ([index] for index in usable):
            if not indexes:
                break
            reply, took_ns = calls.run_step(wait.session, wait.command, call.restricted_to(indexes), wait.database)
            wait.took_ns += took_ns
            if reply is not None and reply is not NIL_ARRAY:
                return reply
        return NO_REPLY

    def _skips(self, calls: ShardCalls, index: int) -> bool:
        call = self._wait.call
        reply = self._call(calls, calls.shard_of(call.keys[index]), b"WAIT-SKIPS", call.restricted_to([index]))
        if isinstance(reply, CommandError):
            raise reply
        return bool(reply == 1)

    def _register(self, calls: ShardCalls, by_shard: dict[int, list[int]]) -> None:
        call = self._wait.call if calls.table.follows_redis_8() else self._wait.call.as_blocked()
        resolved = call.argv.copy()
        for shard, indexes in by_shard.items():
            local = call.as_placeholder(indexes)
            ids = self._call(calls, shard, b"WAIT-ADD", [b"%d" % self._node, *local])
            if call.reads_streams and not calls.is_predicting:
                for index, stream_id in zip(indexes, ids, strict=True):
                    if resolved[at := call.id_position(index)] != b"+":
                        resolved[at] = stream_id
        self._registration = call._replace(argv=resolved), calls.time_ms, {*by_shard}

    def _call(self, calls: ShardCalls, shard: int, subcommand: bytes, arguments: list[bytes]) -> Reply:
        wait = self._wait
        argv = [b"REDRAFT", subcommand, b"%d" % wait.token, b"%d" % wait.began_ms, *arguments]
        return calls.call(shard, wait.database, argv)

    def refuse(self, errors: Mapping[int, str], only: Callable[[Command], bool] | None = None) -> None:
        if only is not None and (self._wait.began_ms or not only(self._wait.command)):
            return
        if refusing := self.shards & errors.keys():
            self._state.refusal = CommandError(errors[min(refusing)])

    def complete(self, replies: list[bytes]) -> None:
        wait = self._wait
        if self._registration is not None:
            wait.call, time_ms, wait.shards = self._registration
            wait.began_ms = wait.began_ms or time_ms
        elif self.may_have_popped and self._state.refusal is None:
            wait.shards -= self._removed_from
        self._on_end(wait, self._state.refusal or self._reply)

    def fail(self, text: str) -> None:
        if text == UNKNOWN_OUTCOME and not (self.may_have_popped and self._wait.call.consumes):
            self._reply, self._wait.needs_retry = NO_REPLY, True  # only placeholders are in doubt
            self.complete([])
        else:
            self._on_end(self._wait, CommandError(text))
