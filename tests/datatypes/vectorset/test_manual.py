"""docs/reference/vector-sets.md shows real replies, and names every command of vector sets."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

from redraft.datatypes.all import TABLE
from support.shell import Shell

PAGE = (Path(__file__).parents[3] / "docs" / "reference" / "vector-sets.md").read_text()


def test_the_example_has_these_replies():
    shell, examples = Shell(), re.findall(r"^> (.+)\n((?:[(\d].+\n)+)", PAGE, re.MULTILINE)
    assert len(examples) == PAGE.count("\n> ") > 0
    for line, shown in examples:
        expected = [name.encode() for name in re.findall(r'"(.+)"', shown)] or int(shown.split()[-1])
        assert shell(*shlex.split(line)) == expected


def test_every_command_is_named():
    assert [each.name for each in TABLE if each.group == "vector_set" and f"`{each.name.upper()} " not in PAGE] == []
