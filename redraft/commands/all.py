"""Importing this module declares this package's commands in `commands.table.TABLE`. Use it through `datatypes.all`."""

# ruff: noqa: F401
from __future__ import annotations

from redraft.commands import (
    bitfields,
    bits,
    blocking_pops,
    bounded_counter,
    bulk_moves,
    cluster_scan,
    conditional_strings,
    counters,
    dump,
    expiry,
    geo,
    geo_search,
    hash_expiry,
    hashes,
    hyperloglog,
    internal,
    keys,
    lcs,
    lists,
    objects,
    placeholders,
    replication,
    script_state,
    sets,
    slot_moves,
    sort,
    sorted_set_algebra,
    sorted_set_pops,
    sorted_set_ranges,
    sorted_sets,
    staged_values,
    store_record,
    stream_claims,
    stream_deletion,
    stream_groups,
    stream_idempotence,
    stream_info,
    streams,
    strings,
    transaction_log,
)
from redraft.commands.table import TABLE

__all__ = ["TABLE"]
