"""The handlers of the internal commands of `linking`, and of the command by which an import appends samples."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable
from operator import lt

import msgspec
from msgspec.structs import replace

from redraft.commands.command import Basis, Growth, RefusedWriteError, Reply
from redraft.commands.context import Context
from redraft.commands.effect_buffer import MODULES, TRANSLATION
from redraft.commands.effect_rules import Effect
from redraft.commands.errors import SYNTAX
from redraft.commands.growth import LINKS
from redraft.commands.internal import add_usage
from redraft.commands.links import Links
from redraft.datatypes.timeseries import chunks, linking
from redraft.datatypes.timeseries.chunks import RAW, Samples, canonical
from redraft.datatypes.timeseries.commands.access import existing, internal_command, series_command
from redraft.datatypes.timeseries.commands.samples import WRITES, record_inexact
from redraft.datatypes.timeseries.compaction import Changes
from redraft.datatypes.timeseries.rdb_form import LOAD
from redraft.datatypes.timeseries.rules import BY_WORD, Rule
from redraft.datatypes.timeseries.series import Header, Series
from redraft.errors import CommandError

INVALID_SAMPLES = "ERR the samples must have 16 bytes each, and ascending timestamps from 0 on"

_GIVE_LINKS = frozenset({linking.ADD_RULE, linking.SET_SOURCE, linking.SET_LINKS, *WRITES})
"""The operations that may give a series links, or open another bucket."""


def head_of(series: Series) -> Header:
    """The header of a series with only its last sample."""
    return replace(series.header, tail=series.header.tail[-RAW.size :])


@internal_command(
    "REDRAFT SERIES-HEAD", 3, "readonly admin", keys=(2, 2, 1), access="RO access",
    summary="Get whether a key exists, and the header of its time series: <key>",
)  # fmt: skip
def read_head(context: Context, argv: list[bytes]) -> Reply:
    type_name = context.db.type_name(argv[2], context.now_ms)
    data = msgspec.msgpack.encode(head_of(existing(context, argv[2]))) if type_name == Series.type_name else b""
    return [linking.fingerprint(argv), int(type_name is not None), data]


@internal_command(
    "REDRAFT SERIES", -4, "write admin", keys=(2, 2, 1), access="RW access update", effect=Effect.BY_HANDLER,
    summary="Change one end of a compaction rule: <key> <operation> [<argument> ...]", growth=LINKS,
    links=Links(gives_links=lambda _, argv: argv[2:3] if argv[3] in _GIVE_LINKS else []),
)  # fmt: skip
def execute_step(context: Context, argv: list[bytes]) -> Reply:
    """Replies with the fingerprint, and then whether the step has applied. For a command that writes samples, the
    command's reply and the steps for the compactions follow instead."""
    _, _, key, operation, *words = argv
    if operation in WRITES:
        changes: Changes = []
        before = context.db.changes
        reply = WRITES[operation](context, [operation, key, *words], changes)
        if context.db.changes != before:
            context.emit("d ts.add" if operation == b"TS.MADD" else f"d {operation.decode().lower()}", key)
        if changes and context.effects is not None:
            fingerprints = [b"%d" % linking.fingerprint(change) for change in changes]
            context.add_effect(*linking.step(key, linking.CAUSED, *fingerprints), needs=MODULES | TRANSLATION)
        return [linking.fingerprint(argv), reply, changes]
    if operation in (linking.CAUSED, linking.INEXACT):
        return [linking.fingerprint(argv), 0]
    if operation not in _OPERATIONS:
        raise CommandError(SYNTAX)
    series = context.get(key)
    if not isinstance(series, Series) or (operation in linking.COMPACTIONS and [series.header.source] != words[:1]):
        return [linking.fingerprint(argv), 0]
    context.db.begin_change(key, series)
    series.header.key = key
    series.header.update_rules()
    if event := _OPERATIONS[operation](series, *words):
        context.emit(f"d {event}", key)
    context.add_effect(*argv, needs=MODULES | TRANSLATION)
    return [linking.fingerprint(argv), 1]


# Each operation returns its keyspace event, if it has one.


def _update(series: Series, _source: bytes, time_ms: bytes, value: bytes) -> None:
    series.put(int(time_ms), canonical(float(value)))


def _close(series: Series, source: bytes, time_ms: bytes, value: bytes) -> str | None:
    if int(time_ms) < series.header.retained_from_ms():
        return None
    _update(series, source, time_ms, value)
    return "ts.add:dest"


def _erase(series: Series, _source: bytes, from_ms: bytes, to_ms: bytes) -> None:
    series.delete(int(from_ms), int(to_ms))


def _forget_rule(series: Series, destination: bytes) -> None:
    series.header.rules = tuple(rule for rule in series.header.rules if rule.destination != destination)


def _drop_rule(series: Series, destination: bytes) -> str:
    _forget_rule(series, destination)
    return "ts.deleterule:src"


def _add_rule(series: Series, destination: bytes, aggregator: bytes, duration_ms: bytes, align_ms: bytes) -> str:
    _forget_rule(series, destination)
    series.header.source = None
    series.header.rules += (Rule(destination, BY_WORD[aggregator], int(duration_ms), int(align_ms)),)
    return "ts.createrule:src"


def _set_source(series: Series, source: bytes | None = None, *_former_keys: bytes) -> str:
    series.header.source = source
    series.header.rules = ()
    return "ts.deleterule:dest" if source is None else "ts.createrule:dest"


def _set_links(series: Series, links: bytes) -> None:
    series.header.source, series.header.rules = linking.decode_links(links)


def _redirect(series: Series, old: bytes, new: bytes) -> None:
    header = series.header
    if header.source == old:
        header.source = new
    _forget_rule(series, new)
    header.rules = tuple(replace(rule, destination=new) if rule.destination == old else rule for rule in header.rules)


_OPERATIONS: dict[bytes, Callable[..., str | None]] = {
    linking.CLOSE: _close,
    linking.UPDATE: _update,
    linking.ERASE: _erase,
    linking.ADD_RULE: _add_rule,
    linking.DROP_RULE: _drop_rule,
    linking.FORGET_RULE: _forget_rule,
    linking.SET_SOURCE: _set_source,
    linking.SET_LINKS: _set_links,
    linking.REDIRECT: _redirect,
}


def _loaded_samples(argv: list[bytes]) -> Samples:
    if not len(argv[3]) % RAW.size:
        times, values = chunks.unpack_raw(argv[3])
        if all(map(lt, [-1, *times], times)):
            return times, [*map(canonical, values)] if any(map(math.isnan, values)) else values
    raise RefusedWriteError(INVALID_SAMPLES)


def _estimate_load(context: Context, argv: list[bytes]) -> int:
    return RAW.size * len(_loaded_samples(argv)[0])


add_usage(LOAD.decode(), "<key> <samples>")


@series_command(
    f"REDRAFT {LOAD.decode()}", 4, "write denyoom", keys=(2, 2, 1), access="RW insert", syntax="key samples",
    acl="timeseries dangerous",
    summary="Append binary samples to a time series, as an import does; its rules do not see them",
    complexity="O(N) where N is the number of samples.", events="d ts.add", effect=Effect.BY_HANDLER,
    growth=Growth(Basis.TARGET, _estimate_load), links=Links(gives_links=lambda _, argv: argv[2:3]),
)  # fmt: skip
def load_samples(context: Context, argv: list[bytes]) -> Reply:
    """Samples that do not follow the last one are skipped, so the call may be repeated. Replies with the number of the
    others."""
    key = argv[2]
    times, values = _loaded_samples(argv)
    series = existing(context, key)
    last = series.header.last()
    start = 0 if last is None else bisect_right(times, last[0])
    if raw := chunks.pack_raw(times[start:], values[start:]):
        context.db.begin_change(key, series)
        series.append(raw)
        series.header.update_rules()
        series.header.rules = tuple(replace(rule, before_last=None) for rule in series.header.rules)
        if series.header.rules:  # a Redis replica's rules would see the samples
            record_inexact(context, key)
        context.add_effect(b"REDRAFT", LOAD, key, raw, needs=MODULES | TRANSLATION)
    return len(times) - start
