"""docs/compatibility.md and the reported version match the command table and the oracles."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from oracle.command_tables import ORACLES, history, release_table, tokens
from redraft.commands import absent, syntax
from redraft.config.ignored_options import ALTERNATE_SPELLINGS, UNENFORCEABLE
from redraft.config.options import BY_NAME
from redraft.node.commands.all import TABLE
from redraft.redis_version import NEWEST_REDIS, parse_version

PAGE = (Path(__file__).parents[1] / "docs" / "compatibility.md").read_text()
ROWS = [
    (name.lower().replace(" ", "|"), support, note.strip())
    for name, support, note in re.findall(r"^\| ([A-Z_ -]+) \| ([a-z ]+) \| (.*)\|$", PAGE, re.MULTILINE)
]
DOCUMENTED = {name for name, _, _ in ROWS}
IMPLEMENTED = {each.name for command in TABLE for each in (command, *(command.subcommands or {}).values())}


def test_the_documented_support_matches_the_command_table() -> None:
    for name, support, _ in ROWS:
        assert support in ({"supported", "differs"} if name in IMPLEMENTED else {"unsupported"}), name


def test_every_difference_is_explained() -> None:
    assert [name for name, support, note in ROWS if support != "supported" and not note] == []


def test_errors_for_missing_commands_give_the_documented_reason() -> None:
    assert {name.encode(): note for name, support, note in ROWS if support == "unsupported"} == absent.REASONS


def test_commands_without_a_row_are_named_in_the_introduction() -> None:
    introduction = " ".join(PAGE.partition("\n## ")[0].split())
    named = {name.lower().replace(" ", "|") for name in re.findall(r"[A-Z-]{2,}(?: [A-Z-]{2,})?", introduction)}
    assert {
        name
        for name in IMPLEMENTED - DOCUMENTED - named
        if not name.startswith(("redraft|", "debug|", "sentinel|", "json.", "ft."))
    } == set()


def test_the_totals_match_the_tables() -> None:
    kinds = [support for _, support, _ in ROWS]
    supported, differing = kinds.count("supported"), kinds.count("differs")
    text = " ".join(PAGE.split())
    assert f"Of the {len(ROWS)} " in text
    assert (
        f" {supported} are supported, {differing} differ and {len(ROWS) - supported - differing} are unsupported"
        in text
    )


def test_the_page_lists_each_command_of_redis_and_valkey_once() -> None:
    names = {name.decode().lower() for release in ORACLES for name in release_table(release).entries}
    assert sorted(name for name, _, _ in ROWS) == sorted(names)


@pytest.mark.parametrize("release", ORACLES)
def test_every_configuration_option_is_recognized(release: str) -> None:
    assert set(map(bytes.decode, release_table(release).options)) <= {*BY_NAME, *ALTERNATE_SPELLINGS, *UNENFORCEABLE}


REPLACED_BY_RAFT = {b"replicaof", b"slaveof", b"trimslots", b"cluster|syncslots"}


def test_the_reported_version_is_the_last_before_a_missing_core_command_or_option() -> None:
    releases: set[bytes] = set()
    missing: list[tuple[bytes, bytes]] = []
    for name, document in release_table("redis8").documents.items():
        if b"module" in document or name in REPLACED_BY_RAFT:
            continue
        releases |= {document[b"since"], *history(document)}
        if (command := TABLE.find(name)) is None:
            missing.append((document[b"since"], name))
        else:
            ours = {each.token.encode() for each in syntax.walk(syntax.parse(command.syntax)) if each.token is not None}
            missing += [(since, name + b" " + token) for token, since in tokens(document) if token not in ours]
    first_gap = min(parse_version(since.decode())[:2] for since, _ in missing)
    series = {parse_version(release.decode())[:2] for release in releases}
    assert max(each for each in series if each < first_gap) == NEWEST_REDIS[:2], sorted(missing)
    assert f"**{NEWEST_REDIS}**" in PAGE
