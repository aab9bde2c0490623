"""FT.AGGREGATE."""

from __future__ import annotations

from functools import partial
from typing import Any

from redraft.commands import errors
from redraft.commands.command import Reply
from redraft.commands.grammar import Found, Grammar, Option, bounded
from redraft.errors import CommandError
from redraft.node.routing.search.arguments import QUERY_OPTIONS, listed, max_work, parse_options, renamed, search_of
from redraft.node.routing.search.matches import find_matches, result_map, shown
from redraft.node.routing.search.shards import Shards, coordinated, reading_locks, search_command
from redraft.node.routing.search.steps import STEP_OPTIONS
from redraft.node.sessions.cursors import MAX_IDLE_MS, Cursor
from redraft.resp.budget import reply_bytes
from redraft.resp.reply import ByProtocol, Map
from redraft.search.aggregation import Apply, Arrange, Group, Step, properties_of, run_steps
from redraft.search.expressions import Record, Scope
from redraft.search.functions import with_text
from redraft.search.messages import Load, Row
from redraft.search.work import Work

KEY, SCORE = b"__key", b"__score"
MAX_ROWS = 1_000_000
ROW_BYTES = 300
DEFAULT_CURSOR_ROWS = 1000

cursor_count = bounded(1, "ERR COUNT must be a positive number")
ResultRow = list[tuple[bytes, Any]]


def _load(argv: list[bytes], at: int, steps: list[Step]) -> tuple[list[tuple[bytes, bytes]] | None, int]:
    """The fields with their names, or None for `LOAD *`. After a count, `*` is an ordinary name."""
    if any(isinstance(each, Group) for each in steps):
        raise CommandError("ERR LOAD cannot follow GROUPBY")
    if argv[at] == b"*":
        return None, at + 1
    words, at = listed("LOAD")(argv, at, None)
    return renamed(words, b"@"), at


_CURSOR_OPTIONS = Grammar(
    Option(b"count", cursor_count), Option(b"maxidle", bounded(1, "ERR MAXIDLE must be positive"))
)
_OPTIONS = Grammar(
    *QUERY_OPTIONS,
    *STEP_OPTIONS,
    Option(b"addscores withcount"),
    Option(b"load", read=_load, repeats=True),
    Option(b"withcursor", read=_CURSOR_OPTIONS.parse_prefix, needs=0),
)


def _unloaded(steps: list[Step], known: set[bytes]) -> list[bytes]:
    """The properties that the steps read, although nothing has produced them. Raises CommandError after a GROUPBY."""
    needed, is_grouped = [], False
    for step in steps:
        for name in properties_of(step):
            if name not in known:
                if is_grouped:
                    raise CommandError(f"Property `{errors.printable(name, 64)}` not loaded nor in pipeline")
                known.add(name)
                needed.append(name)
        if isinstance(step, Apply):
            known.add(step.name)
        elif isinstance(step, Group):
            known, is_grouped = {*step.keys, *[each.name for each in step.reducers]}, True
    return needed


def _record(row: Row, fields: list[tuple[bytes, bytes]], options: Found) -> Record:
    record: Record = {**row.distances, **({SCORE: row.score} if b"addscores" in options else {})}
    for identifier, name in fields:
        if identifier == KEY:
            record[name] = row.key
        elif identifier in row.distances:
            record[name] = row.distances[identifier]
        elif row.operands and name in row.operands:
            record[name] = with_text(row.operands[name], row.fields[name])
        elif name in row.fields:
            record[name] = row.fields[name]
    return record | {name: value for name, value in row.fields.items() if name not in record}


@search_command(
    "FT.AGGREGATE", -3, "readonly", summary="Group, transform and sort the documents that match a query",
    complexity="O(N) where N is the number of matches.", locks=reading_locks,
    syntax="index:string query [VERBATIM] [LOAD count field...]... [SCORER scorer] [ADDSCORES] "
    "[GROUPBY count property... [REDUCE function count arg... [AS name]]...]... "
    "[SORTBY count property... [MAX count]]... [APPLY expression AS name]... [FILTER expression]... "
    "[LIMIT offset count]... [WITHCURSOR [COUNT count] [MAXIDLE milliseconds]] [TIMEOUT milliseconds] "
    "[PARAMS count {name value}...] [DIALECT version]",
)  # fmt: skip
@coordinated
def aggregate(shards: Shards, argv: list[bytes]) -> Reply:
    steps: list[Step] = []
    options = parse_options(_OPTIONS, argv, 3, steps)
    query, loads = search_of(argv[2], options), options.get(b"load", ())
    loaded = [each for fields in loads for each in fields or ()]
    implicit = _unloaded(steps, {name for _, name in loaded} | ({SCORE} if b"addscores" in options else set()))
    fields = loaded + [(each, each) for each in implicit]
    is_whole = None in loads
    required = [] if is_whole else [each for each in implicit if each != KEY]
    read = {name for step in steps for name in properties_of(step)}
    stored = [each for each in fields if each[0] != KEY]
    load = Load(stored, is_whole, query.dialect > 2, True, required, [name for _, name in stored if name in read])
    first, wanted = steps[0] if steps else None, MAX_ROWS
    if isinstance(first, Arrange) and not first.keys and first.count is not None:
        wanted = min(wanted, first.offset + first.count)
    _, total, rows = find_matches(
        shards, argv[1], query, options, wanted, needs_scores=b"addscores" in options, load=load
    )
    if wanted == MAX_ROWS < total:
        raise CommandError(f"ERR an aggregation may start from at most {MAX_ROWS} documents")
    (work := Work(max_work(options))).charge(len(rows) * (2 + len(fields) / 2))
    count, records = run_steps(steps, [_record(each, fields, options) for each in rows], Scope(query.parameters, work))
    total = total if count == len(rows) and not any(isinstance(each, Group) for each in steps) else count
    results = [[(name, shown(value)) for name, value in each.items()] for each in records]
    if b"withcursor" not in options:
        return result_of(total, results)
    return _open_cursor(shards, argv[1], total, results, options[b"withcursor"])


def result_of(total: int, rows: list[ResultRow]) -> Reply:
    """The reply with some rows."""
    contents = list(map(Map, rows))
    return ByProtocol(
        [total, *contents],
        result_map(total, [Map([(b"extra_attributes", each), (b"values", [])]) for each in contents]),
    )


def _open_cursor(shards: Shards, index: bytes, total: int, rows: list[ResultRow], options: Found) -> Reply:
    calls, count, number = shards.calls, options.get(b"count", DEFAULT_CURSOR_ROWS), 0
    if rest := rows[: count - 1 : -1]:
        assert calls.session is not None
        size = ROW_BYTES * len(rest) + reply_bytes(rest, is_regular=False)
        number = calls.node.cursors.new_id(calls, calls.next_seed(), size)
        idle_ms = min(MAX_IDLE_MS, options.get(b"maxidle", MAX_IDLE_MS))
        calls.defer(
            partial(
                calls.node.cursors.add, number, Cursor(index, calls.session.user, rest, size, total, count, idle_ms)
            )
        )
    return [result_of(total, rows[:count]), number]
