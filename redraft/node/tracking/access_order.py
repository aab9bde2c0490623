"""The order in which a transaction or script has read and written each key."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field

from redraft.commands import parse
from redraft.commands.traits import SELECTS
from redraft.errors import CommandError
from redraft.node.clients.script_reads import tracked_keys
from redraft.node.clients.write_digests import KeyAccess, write_accesses
from redraft.node.tracking.groups import CommandGroup


@dataclass(slots=True)
class KeyHistory:
    """One atomic unit's accesses to a key."""

    writes: list[bytes] = field(default_factory=list)
    """Their digests, in order."""
    reads: list[int] = field(default_factory=list)
    """The number of writes before each tracked read."""
    inputs: set[bytes] = field(default_factory=set)
    """The keys on which the writes depend."""

    def ends_with_read(self) -> bool:
        """Whether a read follows all writes."""
        return self.reads[-1:] == [len(self.writes)]


def key_histories(group: CommandGroup, databases: int) -> dict[bytes, KeyHistory]:
    """The keys of an executed group that only one transaction or script has used. There are none unless each script
    has reported exactly one run: a repeated run has reported writes that were never committed."""
    if group.has_unordered_reads or len(group.script_runs) != sum(call[0].runs_script for call, _ in group.calls):
        return {}
    runs, database = iter(group.script_runs.values()), group.database
    accesses: list[KeyAccess] = []
    for (command, argv), is_tracked in group.calls:
        if command.runs_script:
            accesses += next(runs) if group.is_transaction else ()
        elif SELECTS in command.traits:
            with suppress(CommandError):
                database = parse.database_number(argv[1], databases)
        else:
            accesses += map(KeyAccess, tracked_keys(command, argv) if is_tracked else ())
            accesses += write_accesses(command, argv, database)
    if not group.is_transaction:  # the reports of a pipeline may arrive in any order
        users = Counter(key for unit in (accesses, *runs) for key in {each.key for each in unit})
        accesses = [each for run in group.script_runs.values() for each in run if users[each.key] == 1]
    histories: dict[bytes, KeyHistory] = {}
    for key, digest, inputs in accesses:
        history = histories.setdefault(key, KeyHistory())
        if digest:
            history.writes.append(digest)
            history.inputs.update(inputs)
        else:
            history.reads.append(len(history.writes))
    return histories
