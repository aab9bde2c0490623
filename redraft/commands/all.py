"""Importing this module registers all data commands in `commands.table.TABLE`."""

from __future__ import annotations

from redraft.commands import (
    bitfields,
    bits,
    blocking_pops,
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
    script_state,
    sets,
    slot_moves,
    sort,
    sorted_set_algebra,
    sorted_set_pops,
    sorted_set_ranges,
    sorted_sets,
    store_record,
    stream_claims,
    stream_groups,
    stream_info,
    streams,
    strings,
    transaction_log,
)
from redraft.commands.growth import declare_growth
from redraft.commands.table import TABLE

FAMILIES = (
    bitfields,
    bits,
    blocking_pops,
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
    script_state,
    sets,
    slot_moves,
    sort,
    sorted_set_algebra,
    sorted_set_pops,
    sorted_set_ranges,
    sorted_sets,
    store_record,
    stream_claims,
    stream_groups,
    stream_info,
    streams,
    strings,
    transaction_log,
)

declare_growth(TABLE)

__all__ = ["FAMILIES", "TABLE"]
