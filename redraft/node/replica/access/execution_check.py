"""The conditions under which a node may execute commands in a shard, checked after their last wait.

Routing and leadership are decided before a request waits: in the network, for a lock, a read index, a cold value or a
time slice. So whatever executes commands asks `allows` first, and does not wait afterwards. It checks that:

* the read permit was issued after the commands arrived (`read_permit`);
* a leader's permit has not been outlived by its leadership;
* the shard's own log gives it the slots of all keys. The routing of another node or of a batcher is not trusted.

Cross-shard operations compare the same log with their routing when they get their locks
(`transactions.commit.lock_set`).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from operator import itemgetter

from redraft.commands.command import Command, Kind
from redraft.commands.table import CommandTable
from redraft.commands.traits import EXECUTES_QUEUE
from redraft.errors import CommandError
from redraft.node.base.read_permit import PermitKind, ReadPermit, StalePermitError
from redraft.node.base.slot_map import SlotMap
from redraft.node.base.state import ShardState
from redraft.node.sessions.session import Session
from redraft.slots import key_slot, slots_of

_LEADER = PermitKind.LEADER  # an enum member lookup costs as much as a call
_FIRST_KEY = itemgetter(1)


class ExecutionCheck:
    """Checks commands for one shard."""

    def __init__(self, state: ShardState, table: CommandTable, slot_map: SlotMap) -> None:
        self._state = state
        self._shard = state.shard
        self._table = table
        self._slot_map = slot_map

    def allows(self, session: Session, commands: list[list[bytes]], permit: ReadPermit | None) -> bool:
        """Whether a session's next commands may execute here and now. Raises StalePermitError."""
        if permit is None or (permit.kind is _LEADER and not self._state.holds_lease):
            return False
        if permit.as_of < session.arrival:
            raise StalePermitError(permit, session.arrival)
        shard = self._shard
        if shard.keyspace.ownership is None and not shard.closed:
            return True  # no slot has ever entered or left it
        if not session.is_internal and session.arrival > self._slot_map.refreshed_at:
            return True  # this node has routed them by the current log
        return shard.accepts_slots(self.slots(session, commands))

    def slots(self, session: Session, commands: list[list[bytes]]) -> set[int]:
        """The slots of the keys that these commands would access."""
        run = self._table.lookup_run(commands) if commands else None
        if run is not None and run.uses_first_key_only and run.kind is not Kind.SESSION and len(commands[0]) > 1:
            return {*slots_of([*map(_FIRST_KEY, commands)])}
        slots: set[int] = set()
        for command, argv in self._data_calls(session, commands):
            with suppress(CommandError):  # the call will be rejected
                slots.update([key_slot(argv[position]) for position in command.key_positions(argv)])
        return slots

    def _data_calls(self, session: Session, commands: list[list[bytes]]) -> Iterator[tuple[Command, list[bytes]]]:
        for argv in commands:
            command = session.maybe_command(self._table, argv)
            if command is None or not command.accepts(len(argv)):
                continue
            if command.kind is not Kind.SESSION:
                yield command, argv
            elif EXECUTES_QUEUE in command.traits and not (session.multi_failed or session.watch.is_dirty):
                yield from [call for call in session.multi or () if call[0].kind is not Kind.SESSION]
