"""Predicts what KEYS and SCAN read from a database with spilled keys. A wrong prediction costs only time."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from redraft.commands import key_scans
from redraft.commands.cluster_scan import parse_cluster_scan
from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.traits import SCANS, SCANS_CLUSTER
from redraft.common import glob
from redraft.errors import CommandError
from redraft.keyspace.cold.store import ColdKey
from redraft.keyspace.database import Database
from redraft.keyspace.spill import listing_reads


def of_listing(context: Context, database: Database, command: Command, argv: list[bytes]) -> Sequence[ColdKey]:
    """The first reads of a call that lists keys; none for any other, or a malformed one."""
    if not command.accepts(len(argv)):
        return ()
    if command.name == "keys":
        prefix = glob.prefix(argv[1])
        return listing_reads.by_name(database, prefix, key_scans.end_of(prefix))
    if SCANS not in command.traits:
        return ()
    try:
        scan_argv = parse_cluster_scan(argv).scan_argv if SCANS_CLUSTER in command.traits else argv
        call = key_scans.parse_scan(context, scan_argv)
    except CommandError:
        return ()
    if not listing_reads.may_be_due(database, max(context.now_ms, context.clock_ms)):
        return _of_scan(context, database, call, reads_records=call.type_name is not None)
    return listing_reads.by_deadline(database, then=partial(_of_scan, context, database, call, reads_records=True))


def _of_scan(
    context: Context, database: Database, call: key_scans.ScanCall, *, reads_records: bool
) -> Sequence[ColdKey]:
    """`reads_records`: whether the call needs the keys' types or deadlines."""
    prefix = glob.prefix(call.pattern)

    def records(listed: Callable[[], list[bytes]]) -> Sequence[ColdKey]:
        return listing_reads.records_of(database, listed()) if reads_records else ()

    if (cursors := context.key_cursors) is not None and cursors.handles(call.cursor):
        last_key = cursors.last_key(call.cursor)
        then = partial(records, lambda: key_scans.in_key_order(database, call, last_key)[0])
        return listing_reads.by_name(database, max(prefix, last_key or b""), None, then)
    then = partial(records, lambda: key_scans.in_slot_order(database, call, list)[1])
    by_position = partial(listing_reads.by_position, database, call.position, then)
    return listing_reads.by_name(database, prefix, key_scans.end_of(prefix), by_position) if prefix else by_position()
