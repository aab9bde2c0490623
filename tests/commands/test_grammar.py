"""The declarative option parser."""

from __future__ import annotations

import pytest

from redraft.commands import parse
from redraft.commands.grammar import Grammar, Option, bounded, choice, counted
from redraft.errors import CommandError

GRAMMAR = Grammar(
    Option(b"asc desc", into=b"order"),
    Option(b"nx", excludes=b"xx"),
    Option(b"xx", excludes=b"nx", conflict="ERR both"),
    Option(b"count", bounded(1, "ERR range", high=9, invalid="ERR integer")),
    Option(b"limit", parse.integer, choice(b"rows", error="ERR unit")),
    Option(b"get", bytes, repeats=True),
    Option(b"ttl", parse.integer, finish=int.__add__, once=True, conflict="ERR twice", missing="ERR no time"),
    Option(b"id", bytes, once=True, conflict="ERR twice"),
    Option(b"params", read=counted(bounded(0, "ERR count"), "ERR few", width=2)),
    Option(b"field", read=Grammar(Option(b"as", bytes), Option(b"sortable")).parse_prefix, needs=0, repeats=True),
    unknown="ERR unknown {}",
)


@pytest.mark.parametrize(
    ("line", "found"),
    [
        (b"", {}),
        (b"DESC nX NX Asc", {b"order": b"asc", b"nx": b"nx"}),
        (b"COUNT 1 COUNT 9", {b"count": 9}),
        (b"LIMIT -1 ROWS", {b"limit": (-1, b"rows")}),
        (b"GET GET GET Nx", {b"get": [b"GET", b"Nx"]}),
        (b"TTL 5", {b"ttl": 105}),
        (b"PARAMS 1 NX b XX", {b"params": [b"NX", b"b"], b"xx": b"xx"}),
        (b"PARAMS 0", {b"params": []}),
        (b"FIELD AS a SORTABLE FIELD", {b"field": [{b"as": b"a", b"sortable": b"sortable"}, {}]}),
    ],
)
def test_options_are_returned_by_name(line, found):
    assert GRAMMAR.parse([b"NAME", *line.split()], 1, 100) == found


@pytest.mark.parametrize(
    ("line", "error"),
    [
        (b"{Other}\xff COUNT 0", "unknown {Other}\xff"), (b"COUNT 0 other", "range"), (b"COUNT 10 COUNT 1", "range"),
        (b"COUNT x", "integer"), (b"LIMIT x", "unknown LIMIT"), (b"LIMIT 1 x", "unit"),
        (b"XX NX", "unknown NX"), (b"NX XX", "both"), (b"TTL", "no time"), (b"TTL 1 TTL x", "twice"),
        (b"TTL 1 TTL", "twice"), (b"ID a ID b", "twice"), (b"ID a ID", "unknown ID"), (b"PARAMS", "unknown PARAMS"),
        (b"PARAMS x", "count"), (b"PARAMS 2 a b c", "few"), (b"FIELD NX AS a", "unknown AS"),
    ],
)  # fmt: skip
def test_the_leftmost_error_is_reported(line, error):
    with pytest.raises(CommandError) as raised:
        GRAMMAR.parse(line.split(), 0, 100)
    assert raised.value.text == f"ERR {error}"


def test_a_prefix_ends_at_the_first_unknown_word():
    assert GRAMMAR.parse_prefix(b"key COUNT 1 $.path NX".split(), 1) == ({b"count": 1}, 3)


def test_the_error_for_an_unknown_word_can_depend_on_the_call():
    with pytest.raises(CommandError, match="ERR 2 words"):
        Grammar(unknown=lambda argv: CommandError(f"ERR {len(argv)} words")).parse([b"NAME", b"x"], 1)


@pytest.mark.parametrize("option", [Option(b"a a"), Option(b"A"), Option(b"a", excludes=b"b")])
def test_an_inconsistent_declaration_is_rejected(option):
    with pytest.raises(ValueError, match="the option"):
        Grammar(option)
