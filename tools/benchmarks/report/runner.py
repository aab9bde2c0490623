"""Runs each benchmark in a process of its own, so that one that fails or hangs cannot affect the next."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

import psutil

from benchmarks import ROOT
from benchmarks.common import temporary_directory
from benchmarks.report import machine
from benchmarks.report.sections import Section

ATTEMPTS = 2
TIMEOUT_FACTOR = 5
"""A command may take this multiple of its section's expected duration."""
STOP_SECONDS = 10


class SectionError(Exception):
    """A section could not be measured."""


def run(argv: list[str], log: IO[str], seconds: float) -> None:
    """Run a program, and end all the processes that it started. Raises SectionError if it fails or times out."""
    process = subprocess.Popen(argv, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
    try:
        if status := process.wait(seconds):
            raise SectionError(f"exit status {status}")
    except subprocess.TimeoutExpired:
        raise SectionError(f"no result after {seconds:.0f} s") from None
    finally:
        _stop(process)


def _stop(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        descendants = psutil.Process(process.pid).children(recursive=True)  # some have left the process group
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.wait(STOP_SECONDS)
        for each in descendants:
            with suppress(psutil.NoSuchProcess):
                each.kill()
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def _results(command: str, logs: Path, seconds: float) -> Any:
    """Return the JSON results of tools/bench, or the output of another tool. Each attempt has its own log."""
    tool, *arguments = command.split()
    for attempt in range(1, ATTEMPTS + 1):
        log_path = logs.with_suffix(f".attempt{attempt}.log")
        with temporary_directory() as directory, log_path.open("w") as log:
            written = Path(directory, "results.json")
            output = [f"--json={written}"] if tool == "bench" else []
            try:
                run([sys.executable, str(ROOT / "tools" / tool), *arguments, *output], log, seconds)
            except SectionError as error:
                print(f"tools/{command}: {error}; see {log_path}", file=sys.stderr)
            else:
                return json.loads(written.read_text()) if output else log_path.read_text()
    raise SectionError(f"tools/{command} failed {ATTEMPTS} times")


def measure(name: str, section: Section, directory: Path, *, is_smoke: bool) -> dict[str, Any]:
    """Run a section's commands with their logs in `directory`, and return the record to save. Raises SectionError."""
    commands = [f"{command} {section.smoke}" if is_smoke else command for command in section.commands]
    facts, seconds = machine.describe(), TIMEOUT_FACTOR * 60 * section.minutes
    results = [_results(each, directory / f"{name}-{number}", seconds) for number, each in enumerate(commands, 1)]
    return {"machine": facts, "commands": commands, "results": results}
