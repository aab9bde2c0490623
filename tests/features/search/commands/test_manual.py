"""docs/reference/search.md shows real replies, and names every search command."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest

from redraft.assembly.commands import TABLE
from support.search import Caller, search_fleet

PAGE = (Path(__file__).parents[4] / "docs" / "reference" / "search.md").read_text()


def shown(reply) -> str:
    if isinstance(reply, list):
        return " ".join(map(shown, reply))
    return reply.decode() if isinstance(reply, bytes) else str(reply)


@pytest.mark.parametrize("layout", ["one shard", "remote"])
def test_the_examples(layout):
    call, examples = Caller(search_fleet(layout)), re.findall(r"^> (.+)\n(.+)$", PAGE, re.MULTILINE)
    assert len(examples) >= 10
    for line, expected in examples:
        words = [word.encode().decode("unicode_escape").encode("latin-1") for word in shlex.split(line)]
        assert shown(call(words)) == expected, line


def test_every_search_command_is_named():
    names = {each.name.upper() for each in TABLE if each.group == "search"}
    assert names - {*re.findall(r"[A-Z]+\.[A-Z_]+", PAGE)} == set()
