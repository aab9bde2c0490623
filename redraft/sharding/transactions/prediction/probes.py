"""Executes a probe at a shard's leader, for a coordinator that has no replica (see `remote_shard`)."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress

from redraft.keyspace import database_memory
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.keyspace import Keyspace
from redraft.node.transport.transaction_messages import CopyRequest, Probe, Probed
from redraft.resp.budget import GUARANTEED_BYTES, ReplyBudget, reply_bytes
from redraft.resp.portable import to_portable
from redraft.shard.executor import too_large
from redraft.shard.speculation import Speculator
from redraft.shard.trial import Trial
from redraft.sharding.transactions.prediction.repeated_searches import is_search_step
from redraft.sharding.transactions.prediction.shadow_keys import keys_of

DEFAULT_KEY_BYTES = 1 << 20
DEFAULT_TOTAL_BYTES = 4 << 20
"""The limits for `Probe.wants_records`."""
COLD_READ_BYTES = 8 << 10
"""A cold key counts as at least this large, which limits a probe's disk reads."""


def run_probe(
    speculator: Speculator, probe: Probe, limit_bytes: Callable[[], int], monotonic_ns: Callable[[], int]
) -> Probed:
    """Execute and time the calls. Replies beyond the limit become errors.

    The calls' clients are unknown here, so small and large replies are charged separately: large ones cannot
    displace small ones.
    """
    budget = ReplyBudget(limit_bytes)
    probed = Probed(probe.group, probe.ticket, [])
    request = probe.copies
    if request is None and probe.wants_records:
        keys = [key for call in probe.calls for key in keys_of(speculator.table, *call)]
        request = CopyRequest(dict.fromkeys(keys, DEFAULT_KEY_BYTES), DEFAULT_TOTAL_BYTES)
    if request is not None:
        with suppress(ColdReadError):  # the replica has halted, and a call that uses the key reports it
            _copy_keys(speculator.keyspace, request, budget, probed)
    with closing(Trial(speculator, probe.time_ms, probe.seed, probe.level)) as trial:
        for position, (database, argv) in enumerate(probe.calls):
            started_ns = monotonic_ns()
            reply, is_logged = trial.call(database, argv)
            probed.durations_ns.append(monotonic_ns() - started_ns)
            lookups = trial.last_lookups()
            if any(lookups):
                probed.lookups[position] = lookups
            size = reply_bytes(reply)
            if not budget.admits(size <= GUARANTEED_BYTES, size):
                command = speculator.table.lookup_logged(argv)
                if not command.keeps_reply:
                    reply = too_large(command)
                    probed.omitted.add(position)
            probed.results.append((to_portable(reply), is_logged))
    if any(is_search_step(argv) for _, argv in probe.calls):
        speculator.on_search_rolled_back()
    return probed


def _copy_keys(keyspace: Keyspace, request: CopyRequest, budget: ReplyBudget, probed: Probed) -> None:
    limits = dict(request.key_bytes)
    listed = {}
    for number, max_keys in request.databases.items():
        database = keyspace.maybe_database(number)
        if database is not None and database.size <= max_keys:
            listed[number] = [*database.keys_from(b"")]
            for key in listed[number]:
                limits.setdefault((number, key), request.database_key_bytes)
    left_bytes = budget.limit_bytes() if budget.exceeds_limit(request.total_bytes) else request.total_bytes
    for (number, key), limit in limits.items():
        database = keyspace.maybe_database(number)
        if database is not None and key in database:
            least = COLD_READ_BYTES if isinstance(database.stored(key), Cold) else 0
            size = max(least, database_memory.content_bytes(database, key))
            if size <= min(limit, left_bytes):
                left_bytes -= size
                with suppress(ColdReadError):  # a call that uses the key reports it
                    probed.records[number, key] = database.record(key)
        elif 0 <= number < keyspace.limit:
            probed.records[number, key] = b""
    for number, keys in listed.items():
        probed.uncopied[number] = [key for key in keys if (number, key) not in probed.records]
