"""Runs the `redraft` CLI in-process to avoid its startup time."""

from __future__ import annotations

import io
import json
from contextlib import redirect_stderr, redirect_stdout
from typing import Any

from redraft.cli.main import main


def redraft(*words: object) -> tuple[int, str]:
    """Run a command and return its exit status and output."""
    status, out, err = _run(words)
    return status, out + err


def redraft_json(*words: object) -> Any:
    """Return a command's `--json` output. A warning about a missing leader is tolerated."""
    status, out, err = _run((*words, "--json"))
    assert status == 0, out + err
    return json.loads(out)


def _run(words: tuple[object, ...]) -> tuple[int, str, str]:
    out, err = io.StringIO(), io.StringIO()
    with redirect_stdout(out), redirect_stderr(err):
        try:
            status = main([str(word) for word in words])
        except SystemExit as error:  # raised by argparse
            status = int(error.code or 0)
    return status, out.getvalue(), err.getvalue()
