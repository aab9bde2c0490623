"""The help is grouped by task, and a mistyped name gets a suggestion."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from redraft.cli.commands import MODULES, cluster, overview
from redraft.cli.commands.server import COMMON_OPTIONS
from redraft.cli.common.redaction import redact_arguments
from support.tools import load

Redraft = Callable[..., Any]
SECRET = "hunter2"
PARSERS = [parser for parser, _ in load("references").subcommands()]


def test_every_subcommand_is_in_exactly_one_group() -> None:
    listed = [command.name for group in overview.GROUPS for command in group.commands]
    assert sorted(listed) == sorted([*MODULES, *cluster.COMMANDS])


def test_the_groups_know_the_verbs_of_the_parsers() -> None:
    declared = {parser.prog for parser in PARSERS if parser.prog.count(" ") == 2}
    for parser in PARSERS:
        declared |= {
            f"{parser.prog} {verb}" for each in parser._actions if each.dest == "what" for verb in each.choices
        }
    assert {f"redraft {name} {verb}" for name, each in overview.COMMANDS.items() for verb in each.verbs} == declared


@pytest.mark.parametrize("line", ["--help", "server --help"])
def test_the_help_fits_into_100_columns(redraft: Redraft, line: str) -> None:
    assert [text for text in redraft(*line.split()).lines if len(text) > 100] == []


def test_the_server_lists_its_common_options_first_and_each_option_once(redraft: Redraft) -> None:
    lines = redraft("server", "--help").out.partition("Common options:")[2].splitlines()
    names = [line.split()[0].removeprefix("--") for line in lines if line.startswith("  --")]
    assert (*names[: len(COMMON_OPTIONS)],) == COMMON_OPTIONS
    assert len(names) == len({*names})


@pytest.mark.parametrize(
    ("line", "equivalent"),
    [
        ("help", "--help"),
        ("help help", "--help"),
        ("help --json", "--help"),
        ("help server", "server --help"),
        ("--help remove", "remove --help"),
        ("help cluster create", "cluster --help"),
        ("help backup list", "backup list --help"),
        ("help standby promote --force --", "standby promote --help"),
        ("help backup lst", "backup --help"),
        ("help remove 3", "remove --help"),
    ],
)
def test_help_with_a_command_prints_its_help_and_runs_nothing(redraft: Redraft, line: str, equivalent: str) -> None:
    done = redraft(*line.split())
    assert (done.status, done) == (0, redraft(*equivalent.split()))


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("stauts", "status"),
        ("--verison", "--version"),
        ("switchover", "standby switchover"),
        ("standby swichover", "standby switchover"),
        ("backup lst d", "backup list"),
        (f"config st requirepass {SECRET}", "config set"),
        ("cluster crate", "cluster create"),
        ("status --jsno", "--json"),
        ("status -json", "--json"),
        ("local --dri d", "--dir"),
        ("standby promote --froce", "--force"),
        (f"config set requirepass {SECRET} --rewirte", "--rewrite"),
        (f"status --passwrod {SECRET}", "--password"),
        (f"status --passwrod={SECRET}", "--password"),
        (f"promote --psasword {SECRET}", "--password"),
        ("completion bsah", "bash"),
        ("server --check-confg", "check-config"),
        (f"server --cluster_secret {SECRET}", "cluster-secret"),
        (f"server --password {SECRET}", "requirepass"),
        ("local --dir d -- --maxmemroy 1", "maxmemory"),
        ("xyzzy", ""),
        ("set key", ""),
        ("config xyzzy", ""),
        ("status --xyzzy", ""),
        ("remove --js", ""),
        ("local --dir", ""),
    ],
)
def test_a_mistyped_name_gets_the_nearest_as_a_suggestion(redraft: Redraft, line: str, meant: str) -> None:
    done = redraft(*line.split())
    assert (done.status, done.out, SECRET in done.err) == (2, "", False)
    assert f"'{meant}'?" in done.err if meant else "?" not in done.err


def test_help_with_an_unknown_command_succeeds_and_suggests_one(redraft: Redraft) -> None:
    done = redraft("help", "stauts")
    assert (done.status, done.out) == (0, redraft("--help").out)
    assert "'status'?" in done.err
    assert SECRET not in redraft("help", f"redis://ann:{SECRET}@localhost").err


def test_a_mistyped_directive_of_a_file_gets_a_suggestion(redraft: Redraft, tmp_path: Path) -> None:
    (tmp_path / "redraft.conf").write_text("inclde other.conf\n")
    assert "did you mean 'include'?" in redraft("server", tmp_path / "redraft.conf", "--check-config").err


def test_no_other_flag_is_taken_for_a_misspelled_password_flag() -> None:
    flags = {flag for each in PARSERS if each.prog != "redraft server" for flag in each._option_string_actions}
    hidden = {flag for flag in flags if redact_arguments("'value'", [flag, "value"]) != "'value'"}
    assert hidden == {flag for flag in flags if "password" in flag or "secret" in flag}
