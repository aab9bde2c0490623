"""The commands that create and change series and their compaction rules."""

from __future__ import annotations

from copy import copy

from redraft.commands import parse
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.effect_rules import Effect
from redraft.commands.growth import LINKS
from redraft.commands.links import NEEDS_LINKS, LinkedCalls, Links
from redraft.commands.shared_effects import record_module_call
from redraft.datatypes.timeseries import linking
from redraft.datatypes.timeseries.chunks import MAX_MS
from redraft.datatypes.timeseries.commands import arguments
from redraft.datatypes.timeseries.commands.access import create, existing, series_command
from redraft.datatypes.timeseries.commands.arguments import Options
from redraft.datatypes.timeseries.errors import PREFIX, failure
from redraft.datatypes.timeseries.rules import Rule
from redraft.datatypes.timeseries.series import Header
from redraft.errors import CommandError
from redraft.resp.reply import OK

POLICIES = "{BLOCK|FIRST|LAST|MIN|MAX|SUM}"
_RETENTION = "[RETENTION milliseconds]"
_ENCODING = "[ENCODING encoding={COMPRESSED|UNCOMPRESSED}]"
_CHANGEABLE = (
    f"[CHUNK_SIZE size:integer] [DUPLICATE_POLICY policy={POLICIES}] [IGNORE interval:integer difference:double]"
)
LABELS = "[LABELS {label value}...]"
SETTINGS = f"{_RETENTION} {_ENCODING} {_CHANGEABLE}"


@series_command(
    "TS.CREATE", -2, "write denyoom fast", summary="Create a time series", keys=(1, 1, 1), access="RW insert",
    syntax=f"key {SETTINGS} {LABELS}", events="d ts.create", effect=record_module_call,
)  # fmt: skip
def create_series(context: Context, argv: list[bytes]) -> Reply:
    header = arguments.settings(Options(argv, 2), Header())
    if context.exists(argv[1]):
        raise failure("key already exists")
    create(context, argv[1], header)
    return OK


@series_command(
    "TS.ALTER", -2, "write denyoom", summary="Change the settings or the labels of a time series", keys=(1, 1, 1),
    access="RW update", syntax=f"key {_RETENTION} {_CHANGEABLE} {LABELS}", events="d ts.alter",
    effect=record_module_call,
)  # fmt: skip
def alter(context: Context, argv: list[bytes]) -> Reply:
    key = argv[1]
    options = Options(argv, 2)
    arguments.settings(options, Header())
    series = existing(context, key)
    header = arguments.settings(options, copy(series.header))
    header.is_compressed = series.header.is_compressed
    context.db.begin_change(key, series)
    series.header = header
    context.db.footprint.catalog.on_added(key)
    return OK


def _parse_rule(argv: list[bytes]) -> Rule:
    options = Options(argv, 3)
    if len(argv) not in (6, 7) or b"aggregation" not in options:
        raise options.wrong_arity()
    aggregators, duration_ms = arguments.aggregation(options)
    align_ms = parse.integer_in(argv[6], 0, MAX_MS, PREFIX + "Couldn't parse alignTimestamp") if len(argv) > 6 else 0
    if len(aggregators) > 1:
        raise failure("CREATERULE requires exactly one aggregation type")
    if argv[1] == argv[2]:
        raise failure("the source key and destination key should be different")
    return Rule(argv[2], aggregators[0], duration_ms, align_ms)


@linking.follower
def _create_rule(calls: LinkedCalls, argv: list[bytes]) -> Reply:
    return linking.create_rule(calls, argv[1], _parse_rule(argv))


@linking.follower
def _delete_rule(calls: LinkedCalls, argv: list[bytes]) -> Reply:
    return linking.delete_rule(calls, argv[1], argv[2])


@series_command(
    "TS.CREATERULE", -5, "write fast", summary="Aggregate a time series's new samples into another one", keys=(1, 2, 1),
    access="RW access update; RW update",
    syntax="sourcekey destkey AGGREGATION aggregator duration:integer [alignment:integer]",
    effect=Effect.NOTHING, growth=LINKS, links=Links(follow=_create_rule, gives_links=lambda _, argv: argv[1:3]),
)  # fmt: skip
@series_command(
    "TS.DELETERULE", 3, "write fast", summary="Delete a compaction rule", keys=(1, 2, 1), access="RW update",
    syntax="sourcekey destkey", effect=Effect.NOTHING, growth=LINKS, links=Links(follow=_delete_rule),
)  # fmt: skip
def change_rule(context: Context, argv: list[bytes]) -> Reply:
    """These commands always follow links, since a series's links count only if their other ends confirm them."""
    raise CommandError(NEEDS_LINKS)
