"""docs/compatibility.md matches the command table."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from redraft.commands import absent
from redraft.node.commands.all import TABLE
from support.processes import Connection, RedisServer

PAGE = (Path(__file__).parents[1] / "docs" / "compatibility.md").read_text()
ROWS = [
    (name.lower().replace(" ", "|"), support, note.strip())
    for name, support, note in re.findall(r"^\| ([A-Z_ -]+) \| ([a-z ]+) \| (.*)\|$", PAGE, re.MULTILINE)
]
DOCUMENTED = {name for name, _, _ in ROWS}
IMPLEMENTED = {each.name for command in TABLE for each in (command, *(command.subcommands or {}).values())}


def test_the_documented_support_matches_the_command_table() -> None:
    for name, support, _ in ROWS:
        assert support in ({"supported", "differs"} if name in IMPLEMENTED else {"not yet", "not offered"}), name


def test_every_difference_is_explained() -> None:
    assert [name for name, support, note in ROWS if support != "supported" and not note] == []


def test_errors_for_missing_commands_give_the_documented_reason() -> None:
    for kind, reasons in (("not yet", absent.NOT_YET), ("not offered", absent.NOT_OFFERED)):
        assert {name: note for name, support, note in ROWS if support == kind} == reasons


def test_commands_without_a_row_are_named_in_the_introduction() -> None:
    introduction = " ".join(PAGE.partition("\n## ")[0].split())
    named = {name.lower().replace(" ", "|") for name in re.findall(r"[A-Z-]{2,}(?: [A-Z-]{2,})?", introduction)}
    assert {
        name for name in IMPLEMENTED - DOCUMENTED - named if not name.startswith(("redraft|", "debug|", "sentinel|"))
    } == set()


def test_the_totals_match_the_tables() -> None:
    kinds = [support for _, support, _ in ROWS]
    supported, differing = kinds.count("supported"), kinds.count("differs")
    text = " ".join(PAGE.split())
    assert f"Of the {len(ROWS)} " in text
    assert f" {supported} are supported, {differing} differ and {len(ROWS) - supported - differing} are missing" in text


@pytest.mark.redis_server
def test_every_redis_command_is_documented(redis_server: RedisServer) -> None:
    connection = Connection(redis_server.port)
    assert {name.decode() for name in connection("COMMAND", "LIST")} - DOCUMENTED == set()
