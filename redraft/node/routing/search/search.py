"""FT.SEARCH."""

from __future__ import annotations

from typing import Any

from redraft.commands.command import Reply
from redraft.commands.grammar import Found, Grammar, Option
from redraft.errors import CommandError
from redraft.node.routing.search.arguments import (
    MAX_RESULTS,
    QUERY_OPTIONS,
    listed,
    max_work,
    parse_options,
    renamed,
    result_count,
    search_of,
)
from redraft.node.routing.search.matches import find_matches, result_map, shown
from redraft.node.routing.search.shards import Shards, coordinated, reading_locks, search_command
from redraft.resp.reply import ByProtocol, Map
from redraft.search.documents import Cell
from redraft.search.messages import Fetch, Load, Row
from redraft.search.query_syntax import parse_query


def _sort_order(argv: list[bytes], at: int, state: object) -> tuple[tuple[bytes, bool], int]:
    order = argv[at + 1].lower() if at + 1 < len(argv) else b""
    return (argv[at].removeprefix(b"@"), order == b"desc"), at + 1 + (order in (b"asc", b"desc"))


_OPTIONS = Grammar(
    *QUERY_OPTIONS,
    Option(b"nocontent withscores withsortkeys withcount"),
    Option(b"limit", result_count, result_count),
    Option(b"sortby", read=_sort_order, once=True),
    Option(b"return", read=listed("RETURN"), finish=lambda words, _: renamed(words), repeats=True),
    Option(b"infields", read=listed("INFIELDS"), once=True),
    Option(b"inkeys", read=listed("INKEYS", MAX_RESULTS), once=True),
    Option(b"filter", bytes, bytes, bytes, into=b"ranges", repeats=True),
    Option(b"geofilter", bytes, bytes, bytes, bytes, bytes, into=b"ranges", repeats=True),
)


@search_command(
    "FT.SEARCH", -3, "readonly", summary="Find the documents that match a query", locks=reading_locks,
    complexity="O(N) where N is the number of matches of the most selective condition.",
    syntax="index:string query [NOCONTENT] [VERBATIM] [NOSTOPWORDS] [WITHSCORES] [WITHSORTKEYS] "
    "[FILTER field min max]... [GEOFILTER field longitude latitude radius unit]... "
    "[INKEYS count name...] [INFIELDS count field...] [RETURN count {identifier [AS name]}...] [LANGUAGE language] "
    "[SCORER scorer] [SORTBY field [ASC|DESC] [WITHCOUNT]] [LIMIT offset count] [TIMEOUT milliseconds] "
    "[PARAMS count {name value}...] [DIALECT version]",
)  # fmt: skip
@coordinated
def search(shards: Shards, argv: list[bytes]) -> Reply:
    options = parse_options(_OPTIONS, argv, 3)
    (offset, count), query = options.get(b"limit", (0, 10)), search_of(argv[2], options)
    if offset + count > MAX_RESULTS:
        raise CommandError(f"ERR the offset and count of LIMIT may add up to at most {MAX_RESULTS}")
    sort_by = options.get(b"sortby", (None, False))
    is_ranked = sort_by[0] is None and parse_query(query.text, query.dialect).nearest is None
    needs_scores = count > 0 and (is_ranked or b"withscores" in options)
    schema, total, rows = find_matches(
        shards, argv[1], query, options, count and offset + count, needs_scores=needs_scores, sort_by=sort_by
    )
    rows = rows[offset:]
    returned = [each for fields in options[b"return"] for each in fields] if b"return" in options else None
    if b"nocontent" in options or returned == []:
        return _reply(total, rows, None, options)
    is_sorted_json = schema.is_json and sort_by[0] is not None
    load = Load(returned or [(sort_by[0], sort_by[0])] * is_sorted_json, returned is None, query.dialect > 2)
    fields = _fetch(shards, argv[1], [row.key for row in rows], load, max_work(options))
    contents = []
    for row in rows:
        distances = (
            row.distances
            if returned is None
            else {name: row.distances[each] for each, name in returned if each in row.distances}
        )
        contents.append(
            Map([(name, shown(each)) for name, each in ({**distances} | fields[row.key] | distances).items()])
        )
    return _reply(total, rows, contents, options)


def _fetch(shards: Shards, index: bytes, keys: list[bytes], load: Load, work: int) -> dict[bytes, dict[bytes, Cell]]:
    requests: dict[int, Fetch] = {}
    for key in keys:
        requests.setdefault(shards.calls.shard_of(key), Fetch(index, work, [], load)).keys.append(key)
    return {row.key: row.fields for answer in shards.checked(shards.ask_each(requests)) for row in answer.rows}


def _reply(total: int, rows: list[Row], contents: list[Map] | None, options: Found) -> Reply:
    flat, results = [total], []
    for position, row in enumerate(rows):
        parts: list[tuple[bytes, Any]] = [(b"id", row.key)]
        if b"withscores" in options:
            parts.append((b"score", row.score))
        if b"withsortkeys" in options:
            value = row.sort_value
            parts.append(
                (b"sortkey", b"#%.17g" % value if isinstance(value, float) else None if value is None else b"$" + value)
            )
        if contents is not None:
            parts.append((b"extra_attributes", contents[position]))
        flat += [value for _, value in parts]
        results.append(Map([*parts, (b"values", [])]))
    return ByProtocol(flat, result_map(total, results))
