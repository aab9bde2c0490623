"""Collects the matches of a query from all shards, and formats results."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from redraft.commands import errors
from redraft.commands.command import Reply
from redraft.commands.grammar import Found
from redraft.node.routing.search.arguments import SCORERS, max_work, result_count
from redraft.node.routing.search.shards import Shards
from redraft.resp.reply import Map
from redraft.search.functions import Loaded
from redraft.search.messages import Count, Load, Rank, Row, Search, Statistics
from redraft.search.numbers import format_number
from redraft.search.ordering import first_positions
from redraft.search.query_syntax import distance_name, parse_query, substituted
from redraft.search.schema import Schema, schema_of


class Matches(NamedTuple):
    schema: Schema
    total: int
    rows: list[Row]


def find_matches(
    shards: Shards, index: bytes, search: Search, options: Found, rows: int, *, needs_scores: bool,
    sort_by: tuple[bytes | None, bool] = (None, False), load: Load | None = None,
) -> Matches:  # fmt: skip
    """The first `rows` matches: ordered by `sort_by`, or else by distance, or else by score if it `needs_scores`."""
    query, unknown = parse_query(search.text, search.dialect), f"No such index {errors.printable(index, 128)}"
    scorer, statistics, nearest = options.get(b"scorer", SCORERS[0]), None, query.nearest
    if needs_scores and query.has_words and scorer != "DOCSCORE":
        statistics = _sum(
            [each.statistics for each in shards.read(Count(index, max_work(options), search), unknown)[1]]
        )
    wanted = rows if nearest is None else result_count(substituted(nearest.size, search.parameters))
    definition, answers = shards.read(
        Rank(index, max_work(options), search, wanted, scorer, statistics, *sort_by, load), unknown
    )
    found, total = [row for each in answers for row in each.rows], sum([each.total for each in answers])
    if nearest is not None:
        name = distance_name(nearest.field, nearest.attributes, search.parameters)
        total = len(found := _first(found, [row.distances[name] for row in found], wanted, descending=False))
    if sort_by[0] is not None:
        found = _first(found, [row.sort_value for row in found], rows, descending=sort_by[1])
    elif nearest is None:
        found = _first(found, [row.score for row in found], rows, descending=True)
    return Matches(schema_of(definition), total, found[:rows])


def _first(rows: list[Row], values: Sequence[Any], count: int, *, descending: bool) -> list[Row]:
    return [rows[at] for at in first_positions(values, [row.key for row in rows], count, descending=descending)]


def _sum(parts: list[Any]) -> Statistics:
    lengths, frequencies = (
        [*map(sum, zip(*[getattr(each, name) for each in parts], strict=True))] for name in ("lengths", "frequencies")
    )
    return Statistics(sum([each.documents for each in parts]), lengths, frequencies)


def shown(value: Any) -> Reply:
    """A field's value in a reply."""
    if isinstance(value, Loaded):
        return shown(value.text)
    if isinstance(value, tuple):
        return list(map(shown, value))
    return format_number(value) if isinstance(value, float) else value


def result_map(total: int, results: list[Map]) -> Map:
    """A result in RESP3."""
    head = [(b"attributes", []), (b"format", b"STRING")]
    return Map([*head, (b"results", results), (b"total_results", total), (b"warning", [])])
