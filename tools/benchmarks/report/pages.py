"""Saves the results of sections, and writes them into the marked blocks of the manual."""

from __future__ import annotations

import json
import re
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.report import tables
from benchmarks.report.sections import SECTIONS

PAGE, README, RESULTS = "docs/reference/performance.md", "README.md", "build/figures"
PICTURES = "docs/pictures"
BLOCK = re.compile(r"<!-- figures: ([\w-]+) -->\n(?:(?!<!-- figures:).)*?<!-- end -->", re.DOTALL)
HEADLINE_SECTION, QUEUE_SECTION = "throughput", "job-queue"


def write_block(path: Path, name: str, content: str) -> None:
    """Replace the content of a block. Raises ValueError unless the file has exactly one with this name."""
    text, start, end = path.read_text(), f"<!-- figures: {name} -->", "<!-- end -->"
    found = [match for match in BLOCK.finditer(text) if match[1] == name]
    if len(found) != 1:
        raise ValueError(f"{path} needs exactly one block from {start} to {end}")
    path.write_text(f"{text[: found[0].start()]}{start}\n\n{content}\n\n{end}{text[found[0].end() :]}")


class Pages:
    """The performance page, the README and the saved results under one directory."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.results = root / RESULTS
        self.results.mkdir(parents=True, exist_ok=True)

    def save(self, name: str, record: dict[str, Any]) -> None:
        """Replace a section's saved results atomically."""
        (partial := self.results / f"{name}.tmp").write_text(json.dumps(record, indent=1) + "\n")
        partial.replace(partial.with_suffix(".json"))

    def _load(self, name: str) -> dict[str, Any]:
        return json.loads((self.results / f"{name}.json").read_text())

    def _is_saved(self, name: str) -> bool:
        return (self.results / f"{name}.json").exists()

    def render(self, name: str) -> None:
        """Update every block that depends on a section's saved results."""
        section, record, page = SECTIONS[name], self._load(name), self._root / PAGE
        parts = [section.table(*record["results"])]
        if section.plot:
            picture = self._root / PICTURES / f"{name}.svg"
            picture.parent.mkdir(exist_ok=True)
            link = picture.relative_to(page.parent, walk_up=True)
            parts.insert(0, f"![{section.plot(picture, *record['results'])}]({link})")
        parts.append(", ".join(f"`tools/{command}`" for command in record["commands"]))
        write_block(page, name, "\n\n".join(parts))
        write_block(page, "machine", self._machines())
        if name == HEADLINE_SECTION:
            write_block(
                self._root / README, "headline", tables.headline(record["machine"]["cores"], *record["results"])
            )
        if name == QUEUE_SECTION:
            write_block(self._root / README, "queue-headline", tables.queue_headline(*record["results"]))

    def _machines(self) -> str:
        """Describe each machine that has saved results, and name its sections unless it measured all."""
        groups: dict[tuple[str, str], dict[str, dict[str, Any]]] = {}
        for name in filter(self._is_saved, SECTIONS):
            facts = self._load(name)["machine"]
            groups.setdefault((facts["hardware"], facts["software"]), {})[name] = facts
        paragraphs = []
        for (hardware, software), sections in groups.items():
            which = "" if len(sections) == len(SECTIONS) else f" of {', '.join(sections)}"
            fsync_ms = median(each["fsync_us"] for each in sections.values()) / 1000
            commits = ", ".join(dict.fromkeys(each["commit"] for each in sections.values()))
            paragraphs.append(
                f"The figures{which} come from {hardware}, where an fsync takes {fsync_ms:.2f} ms.\n"
                f"Versions: {software} ({commits})."
            )
        return "\n\n".join(paragraphs)
