"""Re-execute a tool in the clone's .venv, creating it if necessary.

The invoking interpreter may lack the tool's dependencies, so tools call `enter` before importing them.
"""

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PYTHON = ROOT / ".venv" / "bin" / "python"
MARK = "REDRAFT_TOOL"
"""Environment variable that stops a tool and its children from re-executing; temporary source copies have no .venv."""


def enter() -> None:
    """Re-execute in .venv with the test dependencies installed, or return if already there."""
    if os.environ.get(MARK) or Path(sys.executable) == PYTHON:
        return
    if subprocess.run([ROOT / "tools" / "venv", "test"], check=False).returncode:
        sys.exit(1)
    os.environ[MARK] = "1"
    os.execv(PYTHON, [str(PYTHON), *sys.argv])
