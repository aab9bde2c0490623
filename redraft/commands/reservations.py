"""Keeps waiters in order on a key whose queue contains placeholders (`keyspace.waiters`).

A placeholder's element stays in the key until its node has popped it. Meanwhile:

* The waiters behind it are not served, so elements go to waiters in queue order. Consecutive placeholders of one node
  are woken together, as far as there are elements, because that node executes them in order. The executor reports
  the first, and the leader finds the others (`woken_with`).
* The elements that the queue will take are *reserved*: a new blocking command ignores the key unless there is a
  surplus. If it always had to queue, busy consumers would never let the queue drain, and each pop would cost a round.
  A placeholder that stands for several commands leaves no surplus.

A waiter whose minimum exceeds the list's length (BLMOVEM EXACTLY) keeps its position, but reserves nothing and delays
nobody until the list is long enough.

Each consumer group of a stream has its own order. XREAD neither delays others nor is delayed.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from itertools import chain, islice

from redraft.commands import errors
from redraft.commands.blocking_calls import BlockingCall, parse_blocking
from redraft.commands.context import Context
from redraft.commands.stream_arguments import strict_id
from redraft.errors import CommandError
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.waiters import Waiter
from redraft.levels import PAGED_GROUPS
from redraft.values import codec
from redraft.values.list import List
from redraft.values.sorted_set import SortedSet
from redraft.values.stream import Stream
from redraft.values.stream_node import MAX_ID
from redraft.values.value import AnyValue

MAX_WOKEN = 64
"""No more placeholders of a queue are woken at a time. Each one that ends makes room for the next."""


class Action(enum.Enum):
    """What to do with a waiter whose key has changed."""

    RETRY = enum.auto()
    WAKE = enum.auto()
    SKIP = enum.auto()


class QueueScan:
    """One pass over the waiters of a key, in order. The context must have the key's database selected."""

    def __init__(self, context: Context, key: bytes, *, has_changed: bool) -> None:
        self._context = context
        self._key = key
        self._has_changed = has_changed
        self._woken: dict[bytes | None, tuple[int, int]] = {}
        """The node and total demand of the woken placeholders, by consumer group (None for pops)."""
        self._stopped: set[bytes | None] = set()
        """The groups whose remaining waiters must keep waiting."""

    def action_for(self, waiter: Waiter) -> Action:
        """Decide about the next waiter."""
        waiters = self._context.keyspace.waiters
        waiters.is_lane_exhausted |= not (self._has_changed or waiter.consumes)
        action = self._decide(waiter)
        waiters.is_lane_exhausted |= action is Action.SKIP
        return action

    def _decide(self, waiter: Waiter) -> Action:
        if not waiter.node and not self._woken:
            return Action.RETRY
        if None in self._stopped and not waiter.needs_key:
            return Action.SKIP
        proceed = Action.WAKE if waiter.node else Action.RETRY
        call = parse_blocking(waiter.argv)
        value = value_of_type(self._context, self._key, waiter.type_name, call.group)
        if value is None:
            return proceed if waiter.needs_key else Action.SKIP
        if isinstance(value, Stream):
            if call.group is None:
                after = _id_for(call, self._key)
                if value.top_id > (0 if after == b"+" else strict_id(after)):
                    return proceed
                self._context.keyspace.waiters.is_lane_exhausted = True
                # In Redis 8 it runs again all the same, and may now fail on another key.
                return proceed if self._has_changed and self._context.follows_redis_8() else Action.SKIP
            if call.group not in value.groups:
                return proceed
        elif len(value) < call.minimum:
            return Action.SKIP
        node, reserved = self._woken.get(call.group, (waiter.node, 0))
        if call.group in self._stopped:
            return Action.SKIP
        if node != waiter.node or not _can_supply(self._context, value, call, reserved):
            if reserved or call.group is None:  # otherwise a later waiter may still be able to claim
                self._stopped.add(call.group)
            return Action.SKIP
        if waiter.node:
            self._woken[call.group] = node, reserved + call.demand
        return proceed


def woken_with(context: Context, first: Waiter) -> Iterator[Waiter]:
    """The consuming placeholders that are due together with one that was first in line."""
    call = parse_blocking(first.argv)
    context.select(first.database)
    for key in call.keys if call.consumes else ():
        scan = QueueScan(context, key, has_changed=False)
        for waiter in islice(_rivals(context, key, call), MAX_WOKEN):
            if (action := scan.action_for(waiter)) is Action.SKIP:
                break
            if action is Action.WAKE:
                yield waiter


def _rivals(context: Context, key: bytes, call: BlockingCall) -> Iterator[Waiter]:
    """The waiters that compete with a consuming call, from the first placeholder on. For entries to claim and for
    waiters with a minimum, those are only the ones that can get something."""
    waiters, db_key = context.keyspace.waiters, (context.database, key)
    lanes = [lane for lane in waiters.by_group.get((db_key, call.group), ()) if lane.type_name == call.type_name]
    is_selective = call.claim_ms is not None or any(lane.minimum > 1 for lane in lanes)
    value = value_of_type(context, key, call.type_name, call.group) if is_selective else None
    if isinstance(value, List):
        lanes = [lane for lane in lanes if lane.minimum <= len(value)]
    elif isinstance(value, Stream) and call.group in value.groups:
        lanes = [lane for lane in lanes if _can_supply(context, value, call._replace(claim_ms=lane.claim_ms), 0)]
    return waiters.from_first_placeholder(db_key, lanes)


def must_queue(context: Context, key: bytes, argv: list[bytes]) -> bool:
    """Whether the executing command is able to block, and must treat a key as empty because it is reserved."""
    token = context.waiter_token
    if not context.keyspace.waiters.placeholders or token is None or context.in_transaction:
        return False
    return context.serving is None and is_reserved(context, key, parse_blocking(argv), token, context.waiter_began_ms)


def is_reserved(context: Context, key: bytes, call: BlockingCall, token: int, began_ms: int) -> bool:
    """Whether a consuming call must leave a key to the waiters ahead of it. `began_ms` is 0 for a new call."""
    has_placeholders = (context.database, key) in context.keyspace.waiters.placeholder_counts
    if not has_placeholders or (value := value_of_type(context, key, call.type_name, call.group)) is None:
        return False
    if isinstance(value, Stream) and (call.group not in value.groups or _id_for(call, key) != b">"):
        return False
    if not (began_ms or context.writes or _can_supply(context, value, call, 0)):
        return False  # a cross-shard read that finds nothing must still create its consumer
    reserved = 0
    for waiter in _rivals(context, key, call):
        if waiter.token == token or 0 < began_ms < waiter.began_ms:
            break
        reserved += parse_blocking(waiter.argv).demand
        if waiter.is_shared or not _can_supply(context, value, call, reserved):
            return True
    return False


def value_of_type(context: Context, key: bytes, type_name: bytes, group: bytes | None = None) -> AnyValue | None:
    """A key's value; None if it is missing, lost or has another type. Also reads a stream's `group` if it is cold."""
    try:
        value = context.get(key)
        if group is not None and isinstance(value, Stream):
            value.groups.get(group)
    except ColdReadError:
        return None
    return value if value is not None and codec.type_name(value) == type_name else None


def missing_stream_error(context: Context, key: bytes) -> CommandError:
    """The reply, as in Redis 7.0, to a blocked XREADGROUP for which `value_of_type` has found no stream."""
    try:
        if context.level >= PAGED_GROUPS:
            context.get(key)
    except ColdReadError as error:
        return CommandError(error.text)
    return CommandError(errors.STREAM_GONE)


def _id_for(call: BlockingCall, key: bytes) -> bytes:
    return call.argv[call.id_position(call.keys.index(key))]


def _can_supply(context: Context, value: AnyValue, call: BlockingCall, reserved: int) -> bool:
    """Whether a call would get something, and leave at least `reserved` elements."""
    assert isinstance(value, List | SortedSet | Stream)
    needed = reserved + call.demand if reserved else call.minimum
    if len(value) < needed:
        return False
    if not isinstance(value, Stream):
        return True
    assert call.group is not None
    group = value.groups[call.group]
    entries = value.walk(group.last_id + 1, MAX_ID)
    if call.claim_ms is not None:
        entries = chain(entries, value.claimable(group, context.now_ms - call.claim_ms))
    try:
        return any(islice(entries, needed - 1, needed))
    except ColdReadError:
        return False
