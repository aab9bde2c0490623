"""Executes a probe at a shard's leader, for a coordinator that has no replica (see `remote_shard`)."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

from redraft.node.transactions.shadow_keys import copy_keys
from redraft.node.transport.probe_messages import Probe, Probed
from redraft.resp.budget import GUARANTEED_BYTES, ReplyBudget, reply_bytes
from redraft.resp.portable import to_portable
from redraft.shard.executor import too_large
from redraft.shard.speculation import Speculator
from redraft.shard.trial import Trial


def run_probe(
    speculator: Speculator, probe: Probe, limit_bytes: Callable[[], int], monotonic_ns: Callable[[], int]
) -> Probed:
    """Execute and time the calls. Replies beyond the limit become errors.

    The calls' clients are unknown here, so small and large replies are charged separately: large ones cannot
    displace small ones.
    """
    budget, probed = ReplyBudget(limit_bytes), Probed(probe.group, probe.ticket, [])
    if probe.wants_records:
        probed.records.update(copy_keys(speculator.table, speculator.keyspace, probe.calls))
    with closing(Trial(speculator, probe.time_ms, probe.seed, probe.level)) as trial:
        for position, (database, argv) in enumerate(probe.calls):
            started_ns = monotonic_ns()
            reply, is_logged = trial.call(database, argv)
            probed.durations_ns.append(monotonic_ns() - started_ns)
            if any(lookups := trial.last_lookups()):
                probed.lookups[position] = lookups
            size = reply_bytes(reply)
            if not budget.admits(size <= GUARANTEED_BYTES, size):
                command = speculator.table.lookup_logged(argv)
                if not command.keeps_reply:
                    reply = too_large(command)
                    probed.omitted.add(position)
            probed.results.append((to_portable(reply), is_logged))
    return probed
