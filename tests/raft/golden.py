"""Golden scripts in the style of toydb's goldenscript and etcd's datadriven. A block has command lines, a `----` line
and the expected output, and ends with a blank line. `#` starts a comment.

`REDRAFT_REWRITE_SCRIPTS=1 pytest tests/raft` regenerates the outputs; review the diff before committing.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path

REWRITE = os.environ.get("REDRAFT_REWRITE_SCRIPTS") == "1"


def scripts(directory: str) -> list[Path]:
    """The scripts of a directory beside this file."""
    found = sorted((Path(__file__).parent / directory).glob("*.txt"))
    assert found
    return found


def run_script(text: str, run: Callable[[str], Iterator[str]]) -> str:
    """Return the script with its actual outputs. `run` executes one line."""
    blocks = []
    for block in re.split(r"\n{2,}", text.strip()):
        head = block.split("\n----", 1)[0]
        lines = [line for line in head.split("\n") if not line.startswith("#")]
        if not lines:
            blocks.append(head)
            continue
        output = [line for command in lines for line in run(command)]
        blocks.append("\n".join([head, "----", *(output or ["ok"])]))
    return "\n\n".join(blocks) + "\n"


def play(path: Path, run: Callable[[str], Iterator[str]]) -> None:
    """Assert that a script produces its expected output, or update it in rewrite mode."""
    text = path.read_text()
    output = run_script(text, run)
    if REWRITE:
        path.write_text(output)
    else:
        assert output == text
