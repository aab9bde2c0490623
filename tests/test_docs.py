"""The manual has a complete index, and valid links and references to files, tests, faults and seeded bugs."""

from __future__ import annotations

import re
from itertools import pairwise
from pathlib import Path

import pytest
from sim.seeded_bugs.mutations import MUTATIONS

ROOT = Path(__file__).parents[1]
DOCS = ROOT / "docs"
INDEX = DOCS / "README.md"
REGRESSIONS = ROOT / "tests" / "README.md"
REPOSITORY_PATH = re.compile(r"`((?:redraft|tests|tools)/[a-z0-9_/.-]+)(?:::(\w+))?`")
RELATIVE_TEST_PATH = re.compile(r"`(?!redraft/|tests/|tools/)(\w+/[\w/]+\.(?:py|txt))(?:::(\w+))?`")
LOCAL_LINK = re.compile(r"\]\(([\w./-]*)(?:#([\w-]+))?\)")

each_page = pytest.mark.parametrize(
    "page", [ROOT / "README.md", REGRESSIONS, *sorted(DOCS.rglob("*.md"))], ids=lambda p: str(p.relative_to(ROOT))
)


def exists(path: Path, name: str) -> bool:
    """Whether `path` exists and, if `name` is given, defines it."""
    return path.exists() and (not name or bool(re.search(rf"\b(def|class) {name}\b", path.read_text())))


def prose(page: Path) -> str:
    """Return a page without its code blocks."""
    return re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for a page's headings."""
    headings = re.findall(r"^#+ (.+)$", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@each_page
def test_referenced_files_and_tests_exist(page: Path) -> None:
    references = REPOSITORY_PATH.findall(page.read_text())
    assert [(path, name) for path, name in references if not exists(ROOT / path, name)] == []


@each_page
def test_local_links_resolve(page: Path) -> None:
    for path, anchor in LOCAL_LINK.findall(prose(page)):
        target = page.parent / path if path else page
        assert target.exists(), path
        assert not anchor or anchor in anchors(target), f"{path}#{anchor}"


def test_the_index_lists_every_page() -> None:
    listed = {DOCS / path for path, _ in LOCAL_LINK.findall(prose(INDEX))}
    assert set(DOCS.rglob("*.md")) - listed == {INDEX}


def test_each_page_of_the_guide_ends_with_a_link_to_the_next() -> None:
    guide = re.findall(r"^\d+\. \[.+?\]\((.+?)\)", prose(INDEX), re.MULTILINE)
    assert {page.name for page in DOCS.glob("*.md")} == {*guide, INDEX.name, "architecture.md"}
    for name, following in pairwise([*guide, INDEX.name]):
        last_line = (DOCS / name).read_text().splitlines()[-1]
        assert [path for path, _ in LOCAL_LINK.findall(last_line)] == [following], name


def test_listed_regression_tests_exist() -> None:
    references = RELATIVE_TEST_PATH.findall(REGRESSIONS.read_text())
    assert len(references) > 30
    assert [(path, name) for path, name in references if not exists(ROOT / "tests" / path, name)] == []


def test_listed_seeded_bugs_exist() -> None:
    table = REGRESSIONS.read_text().partition("| Seeded bugs |")[2].partition("\n\n")[0]
    names = set(re.findall(r"`([a-z]+(?:-[a-z]+)+)`", table))
    assert names
    assert names <= {mutation.name for mutation in MUTATIONS}


def test_the_raft_page_answers_nineteen_questions_with_references() -> None:
    text = (DOCS / "design" / "raft.md").read_text()
    assert text.count("?**") == 19
    assert len(REPOSITORY_PATH.findall(text)) > 25
