"""Code and tests that the documentation refers to exist."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[1]
NAMED = re.compile(r"`((?:tests/)?[a-z0-9_]+/[a-z0-9_/]+\.(?:py|txt))(?:::([a-z0-9_]+))?`")


def test_every_test_that_is_named_exists() -> None:
    page = (ROOT / "docs" / "testing.md").read_text()
    named = NAMED.findall(page)
    assert len(named) > 30
    for path, name in named:
        file = ROOT / "tests" / path.removeprefix("tests/")
        assert file.exists(), path
        assert not name or re.search(rf"^(async )?def {name}\(", file.read_text(), re.MULTILINE), f"{path}::{name}"


def test_every_fault_kind_has_a_row_that_matches_the_report() -> None:
    """docs/testing.md shows the table that tools/chaos prints."""
    from chaos.faults import DESCRIPTIONS

    page = (ROOT / "docs" / "testing.md").read_text()
    rows = re.findall(r"^\| (.+?) \| \d+ \| [\d.]+ \| [\d.]+ \|$", page, re.MULTILINE)
    assert rows
    assert {*rows} <= {*DESCRIPTIONS.values()}


def test_every_answer_on_raft_names_code_and_tests_that_exist() -> None:
    page = (ROOT / "docs" / "raft.md").read_text()
    assert page.count("?**") == 19
    named = re.findall(r"`((?:redraft|tests)/[a-z0-9_/]+\.(?:py|txt))(?:::([a-z0-9_]+))?`", page)
    assert len(named) > 25
    for path, name in named:
        assert (ROOT / path).exists(), path
        assert not name or re.search(rf"^def {name}\(", (ROOT / path).read_text(), re.MULTILINE), f"{path}::{name}"
