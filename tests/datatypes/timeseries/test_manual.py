"""docs/reference/time-series.md shows real replies."""

from __future__ import annotations

import re
from pathlib import Path

from support.world import World

PAGE = (Path(__file__).parents[3] / "docs" / "reference" / "time-series.md").read_text()


def leaves(reply):
    if isinstance(reply, list):
        return [leaf for each in reply for leaf in leaves(each)]
    return [reply.decode() if isinstance(reply, bytes) else str(reply)]


def test_the_examples_have_these_replies():
    client, examples = World().connect(), re.findall(r"^> (.+)\n((?:[^>`].*\n)+)", PAGE, re.MULTILINE)
    assert len(examples) == PAGE.count("\n> ") > 0
    for line, shown in examples:
        assert leaves(client(line)) == [each.split()[-1].strip('"') for each in shown.splitlines()]
