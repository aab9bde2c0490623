"""The documented support of commands and the reported version match the command table and the oracles."""

from __future__ import annotations

from pathlib import Path

import pytest

from oracle.command_tables import ORACLES, history, release_table, tokens
from redraft.assembly.commands import TABLE
from redraft.commands import syntax
from redraft.config.ignored_options import ALTERNATE_SPELLINGS, UNENFORCEABLE
from redraft.config.options import BY_NAME
from redraft.redis_version import NEWEST_REDIS, parse_version
from support.tools import load
from support.world import World

PAGE = (Path(__file__).parents[1] / "docs" / "reference" / "compatibility.md").read_text()
references = load("references")


def test_each_note_belongs_to_a_declared_command_with_no_other_note() -> None:
    names = [name for notes in references.NOTES.values() for name in notes]
    assert sorted(names) == sorted(set(names) & set(references.COMMANDS))


def test_no_unsupported_command_is_declared() -> None:
    unsupported = {name for name, support in references.core_support().items() if support == "unsupported"}
    assert unsupported & set(references.COMMANDS) == set()


def test_commands_listed_as_refused_are_refused() -> None:
    client = World().connect()
    for name in references.NOTES["refused"]:
        arguments = [1] * (abs(references.COMMANDS[name].arity) - 2)
        reply = str(client(*name.split(), *arguments))
        assert f"ERR {name} is not supported" in reply or "MODULE command not allowed" in reply


LATER_COMMANDS = {
    "BACKUP", "BLMOVEM", "HIMPORT", "LMOVEM", "SDIFFCARD", "SUNIONCARD",  # Redis 8.10
    "BITCONVERT", "BITRANGEINTARRAY", "BITROAROP", "BLESS", "BZMOVE", "SADDEX", "SEXPIRE", "SEXPIREAT",  # Redis 8.12
    "SEXPIRETIME", "SPERSIST", "SPEXPIRE", "SPEXPIREAT", "SPEXPIRETIME", "SPTTL", "STTL", "ZMOVE", "ZMOVEMEMBER",
    "PHDEL", "PHGET", "PHGETALL", "PHMGET", "PHMSET", "PHPATHCOUNT", "PHPATHDEL", "PHPATHEXISTS",  # Valkey 9.2
    "PHPATHSCAN", "PHPREFIXES", "PHSCAN", "PHSET",
    "ACL DELROLE", "ACL DIGEST", "ACL GETROLE", "ACL ROLES", "ACL SETROLE", "CONFIG INFO",
}  # fmt: skip
"""The commands that are known from the documentation of releases for which the tests have no server."""


@pytest.mark.slow
def test_the_reference_covers_exactly_the_commands_of_redis_and_valkey() -> None:
    names = {references.shown(name.decode()) for release in ORACLES for name in release_table(release).entries}
    assert set(references.core_support()) == names | LATER_COMMANDS
    assert names.isdisjoint(LATER_COMMANDS)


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
