"""tools/venv selects an interpreter."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from support.tools import TOOLS

INTERPRETER = """#!/bin/sh
case "$1 $2" in
"-c "*) [ {state} != unsupported ] ;;
"-m venv") mkdir -p "$3/bin" && ln -s "$0" "$3/bin/python" && [ {state} != no-ensurepip ] ;;
"-m pip") echo "installed with {name}" ;;
esac
"""


@pytest.mark.parametrize(
    ("interpreters", "requested", "status", "message"),
    [
        ({"python3": "ok", "python3.12": "ok", "python3.14": "ok"}, "", 0, "installed with python3.14\n"),
        ({"python3.11": "ok", "python3.14": "no-ensurepip"}, "", 0, "installed with python3.11\n"),
        ({"python3": "ok", "python3.14": "unsupported"}, "", 0, "installed with python3\n"),
        ({"python3.11": "ok", "python3.14": "ok"}, "python3.11", 0, "installed with python3.11\n"),
        ({"python3.14": "no-ensurepip"}, "", 1, "python3-venv"),
        ({"python3": "unsupported"}, "", 1, "needs Python 3.11 or newer"),
    ],
)
def test_the_newest_working_interpreter_is_used_unless_one_is_requested(
    tmp_path: Path, interpreters: dict[str, str], requested: str, status: int, message: str
) -> None:
    tools = tmp_path / "tools"
    tools.mkdir()
    shutil.copy(TOOLS / "venv", tools)
    for name in ("dirname", "ln", "mkdir", "rm"):
        (tools / name).symlink_to(shutil.which(name))
    for name, state in interpreters.items():
        (tools / name).write_text(INTERPRETER.format(name=name, state=state))
        (tools / name).chmod(0o755)
    environment = {"PATH": str(tools), "PYTHON": requested}
    done = subprocess.run([tools / "venv"], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == status
    assert message in done.stderr
    assert (tmp_path / ".venv").exists() == (status == 0)
