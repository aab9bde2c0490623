"""Checks that a granted key does not change until its transaction's outcome, without consulting the lock table.

The keys come from the protocol's messages, and their records are compared after every entry. A lock may be lost before
it is used, so a change is a violation only once the transaction logs a step or completes a read. Whatever has expired
at the transaction's time may be removed.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from redraft.ids import GroupId
from redraft.keyspace.waiters import DbKey
from redraft.node.transport.transaction_messages import Done, Granted, Lock, Release, Submit, TransactionMessage
from redraft.raft.messages import Entry
from redraft.shard.batch import NEVER_MS
from sim.checkers.stored_values import deadline_of, has_key, record_of

if TYPE_CHECKING:
    from sim.checkers.transaction_invariants import Step
    from sim.machines.machine import Machine


class KeyState(NamedTuple):
    """A key's record, which is empty if it does not exist, and its deadlines."""

    record: bytes = b""
    deadline_ms: int = NEVER_MS
    field_deadline_ms: int = NEVER_MS

    def may_become(self, later: KeyState, time_ms: int) -> bool:
        """Whether expiry up to a time explains a change."""
        return self.field_deadline_ms <= time_ms or (self.deadline_ms <= time_ms and not later.record)


def _state_of(machine: Machine, group: GroupId, name: DbKey) -> KeyState:
    database, key = machine.shard_ctx(group).shard.keyspace.databases.get(name[0]), name[1]
    image = machine.disk.images[group]
    if database is None or not has_key(image, database, key):
        return KeyState()
    record = record_of(image, database, key)
    deadline_ms = deadline_of(image, database, key)
    return KeyState(
        record, NEVER_MS if deadline_ms is None else deadline_ms, database.field_deadlines.firsts.get(key, NEVER_MS)
    )


@dataclass(slots=True)
class _Grant:
    term: int
    states: dict[DbKey, KeyState] = field(default_factory=dict)
    changes: dict[tuple[DbKey, KeyState], int] = field(default_factory=dict)
    """The index at which each other state was first seen."""
    transaction_id: int = 0
    time_ms: int = 0
    is_prepared: bool = False

    def check(self, group: GroupId) -> None:
        for (name, state), index in self.changes.items():
            is_expiry = self.states[name].may_become(state, self.time_ms)
            assert is_expiry, f"entry {index} of shard {group} changes the granted key {name}"


class GrantedKeys:
    """Tracks the key locks of one cluster. Its methods raise AssertionError."""

    def __init__(self) -> None:
        self._requested: dict[int, set[DbKey]] = {}
        self._grants: dict[GroupId, dict[int, _Grant]] = defaultdict(dict)
        self._applied: dict[GroupId, int] = defaultdict(int)
        self.counts: Counter[str] = Counter()

    def on_message(self, sender: Machine, message: TransactionMessage) -> None:
        """Follow a message when it is sent."""
        if isinstance(message, Lock) and message.keys is not None:
            self._requested[message.ticket] = message.keys.names()
            self.counts["lock extensions"] += not message.may_wait
        elif isinstance(message, Granted) and message.ticket in self._requested:
            self._on_granted(sender, message)
        elif isinstance(message, Submit | Release | Done):
            self._requested.pop(message.ticket, None)
            grants = self._grants[message.group]
            if (grant := grants.get(message.ticket)) is None:
                return
            if isinstance(message, Submit):
                assert message.header.time_ms >= grant.time_ms, "a transaction's time precedes one of its grants"
                grant.transaction_id, grant.time_ms = message.header.id, message.header.time_ms
            elif isinstance(message, Done):
                self._finish(sender, message.group, message.ticket)
            elif not grant.transaction_id:
                del grants[message.ticket]

    def _on_granted(self, leader: Machine, granted: Granted) -> None:
        grant = self._grants[granted.group].setdefault(granted.ticket, _Grant(granted.term))
        grant.time_ms = max(grant.time_ms, granted.time_ms)
        names = self._requested.pop(granted.ticket).union(*[each.keys for each in granted.watches.values()])
        for name in sorted(names - granted.denied - grant.states.keys()):
            grant.states[name] = _state_of(leader, granted.group, name)

    def on_applied(self, machine: Machine, group: GroupId, entry: Entry, step: Step | None) -> None:
        """Compare the granted keys when the first replica has applied an entry."""
        if entry.index <= self._applied[group]:
            return
        self._applied[group], grants = entry.index, self._grants[group]
        for ticket, grant in list(grants.items()):
            if step is not None and step.header.id == grant.transaction_id:
                if step.name != b"PREPARE":
                    self._finish(machine, group, ticket)
                    continue
                grant.is_prepared = True
            for name, granted in grant.states.items():
                if (state := _state_of(machine, group, name)) != granted:
                    grant.changes.setdefault((name, state), entry.index)
            if grant.is_prepared:
                grant.check(group)
            elif entry.term > grant.term:
                del grants[ticket]

    def _finish(self, machine: Machine, group: GroupId, ticket: int) -> None:
        grant, log_ms = self._grants[group].pop(ticket), machine.shard_ctx(group).shard.applied.time_ms
        grant.check(group)
        self.counts["deadlines under a lock"] += sum(
            grant.time_ms < min(each.deadline_ms, each.field_deadline_ms) <= log_ms for each in grant.states.values()
        )
