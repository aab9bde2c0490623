"""tools/venv selects an interpreter."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from support.tools import TOOLS

INTERPRETER = """#!/bin/sh
case "$1 $2" in
"-c "*"!="*) [ {version} = 14 ] ;;
"-c "*) [ {version} -ge 14 ] ;;
"-m venv") mkdir -p "$4/bin" && rm -f "$4/bin/python" && ln -s "$0" "$4/bin/python" && [ {state} != no-ensurepip ] ;;
"-m pip") [ {state} != no-builds ] && echo "installed with {name}" ;;
esac
"""
INSTALLER = """#!/bin/sh
[ -e "${0%/*}/download" ] && mkdir -p "$1/bin" && ln -s "${0%/*}/download" "$1/bin/python3.14"
"""


@pytest.mark.parametrize(
    ("interpreters", "requested", "status", "message"),
    [
        ({"python3": "15 ok", "python3.14": "14 ok"}, "", 0, "installed with python3.14\n"),
        ({"python3": "14 ok"}, "", 0, "installed with python3\n"),
        ({"python3": "11 ok", "download": "14 ok"}, "", 0, "installed with download\n"),
        ({"python3": "15 ok", "download": "14 ok"}, "", 0, "installed with download\n"),
        ({"python3.14": "14 no-ensurepip", "download": "14 ok"}, "", 0, "installed with download\n"),
        ({"../.venv/bin/python": "11 ok", "python3.14": "14 ok"}, "", 0, "installed with python3.14\n"),
        ({"python3.15": "15 ok", "python3.14": "14 ok"}, "python3.15", 0, "installed with python3.15\n"),
        ({"python3.11": "11 ok", "python3.14": "14 ok"}, "python3.11", 1, "PYTHON names none"),
        ({"python3.14": "14 no-ensurepip"}, "python3.14", 1, "python3-venv"),
        ({"python3.15": "15 no-builds"}, "python3.15", 1, "installing redraft"),
        ({"python3": "11 ok"}, "", 1, "needs Python 3.14"),
    ],
)
def test_the_tested_version_is_found_or_downloaded_unless_another_is_requested(
    tmp_path: Path, interpreters: dict[str, str], requested: str, status: int, message: str
) -> None:
    tools = tmp_path / "tools"
    tools.mkdir()
    shutil.copy(TOOLS / "venv", tools)
    (tmp_path / ".python-version").write_text("3.14\n")
    for name in ("dirname", "ln", "mkdir", "rm"):
        (tools / name).symlink_to(shutil.which(name))
    programs = {"install-python": INSTALLER}
    for name, description in interpreters.items():
        version, state = description.split()
        programs[name] = INTERPRETER.format(name=name, version=version, state=state)
    for name, text in programs.items():
        (tools / name).parent.mkdir(parents=True, exist_ok=True)
        (tools / name).write_text(text)
        (tools / name).chmod(0o755)
    environment = {"PATH": str(tools), "PYTHON": requested}
    done = subprocess.run([tools / "venv"], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == status
    assert message in done.stderr
    assert (tmp_path / ".venv").exists() == (status == 0)
