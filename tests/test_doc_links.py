"""Relative links, images and anchors in the README and docs/ resolve."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest

ROOT = Path(__file__).parents[1]
README = ROOT / "README.md"
DOCS = sorted((ROOT / "docs").glob("*.md"))


def prose(page: Path) -> str:
    """The page without its fenced code blocks."""
    return re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text())


def links(page: Path) -> list[str]:
    """The targets of the page's Markdown links and HTML attributes, outside code."""
    return re.findall(r'(?:\]\(|\b(?:src|href)=")([^\s)"]+)', re.sub(r"`[^`]*`", "", prose(page)))


def anchors(page: Path) -> set[str]:
    """The anchors that GitHub derives from the page's headings; repeated headings get a numeric suffix."""
    headings = re.findall(r"(?m)^#+ (.+)$", prose(page))
    slugs = Counter(re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings)
    return {f"{slug}-{repeat}" if repeat else slug for slug, count in slugs.items() for repeat in range(count)}


def broken_links(page: Path) -> list[str]:
    """The relative links whose file or anchor does not exist."""
    broken = []
    for link in links(page):
        url = urlsplit(link)
        if url.scheme:
            continue
        target = page.parent / unquote(url.path) if url.path else page
        if not target.exists() or (url.fragment and target.suffix == ".md" and url.fragment not in anchors(target)):
            broken.append(link)
    return broken


@pytest.mark.parametrize("page", [README, *DOCS], ids=lambda page: page.name)
def test_relative_links_resolve(page: Path) -> None:
    assert broken_links(page) == []


def test_the_readme_links_to_every_page() -> None:
    assert {f"docs/{page.name}" for page in DOCS} <= set(links(README))


def test_missing_files_images_and_anchors_are_reported(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(
        "# From `v1.0`\n```\n# comment\n[code](fenced.md)\n```\n"
        "[ok](page.md#from-v10) [ok](https://example.org/) `[code](inline.md)`\n"
        '[`file`](gone.md) [anchor](#comment) <img src="gone.svg">\n'
    )
    assert broken_links(page) == ["gone.md", "#comment", "gone.svg"]
