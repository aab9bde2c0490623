"""Installs PyPI and npm packages that .venv lacks, such as those of `tests/applications`, once under `build/`."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
PROGRAMS = ROOT / "tests" / "applications"
INSTALLED = ROOT / "build" / "applications"
INSTALL_SECONDS = 300


class UnavailableError(Exception):
    """The packages cannot be installed. The message gives the reason."""


def python(wanted: Path = PROGRAMS / "requirements.txt", home: Path = INSTALLED / "python") -> Path:
    """Return the interpreter of a virtual environment with the given requirements. Raises UnavailableError."""
    interpreter = home / "bin" / "python"
    if _is_missing(wanted, home):
        shutil.rmtree(home, ignore_errors=True)
        _run(sys.executable, "-m", "venv", "--without-pip", str(home))
        # The file lists all dependencies, so no resolution is needed. langchain-redis declares no support for 3.14.
        _run(sys.executable, "-m", "pip", "--python", str(interpreter), "install", "--requirement", str(wanted),
             "--no-deps", "--ignore-requires-python", "--no-compile", "--retries", "1", "--quiet",
             "--disable-pip-version-check")  # fmt: skip
        _note(wanted, home)
    return interpreter


def python_for(program: Path) -> Path:
    """Like `python`, with the requirements of a program's own directory if it has any."""
    own = program.with_name("requirements.txt")
    return python(own, INSTALLED / program.parent.name) if own.exists() and program.parent != PROGRAMS else python()


def node() -> Path:
    """Return a directory with the packages of package.json installed. Raises UnavailableError."""
    wanted, home = PROGRAMS / "package.json", INSTALLED / "node"
    for program in ("node", "npm"):
        if shutil.which(program) is None:
            raise UnavailableError(f"there is no {program}")
    if _is_missing(wanted, home):
        home.mkdir(parents=True, exist_ok=True)
        shutil.copy(wanted, home)
        _run("npm", "install", "--prefix", str(home), "--no-audit", "--no-fund", "--fetch-retries", "1",
             "--loglevel", "error")  # fmt: skip
        _note(wanted, home)
    return home


def sidekiq() -> None:
    """Check that Sidekiq is installed. Raises UnavailableError."""
    if shutil.which("sidekiq") is None:
        raise UnavailableError("sidekiq is not installed; on Debian, install ruby-sidekiq")


def _is_missing(wanted: Path, home: Path) -> bool:
    stamp = home / "installed"
    if stamp.exists() and stamp.read_text() == wanted.read_text():
        return False
    print(f"installing what {wanted.relative_to(ROOT)} names, into {home.relative_to(ROOT)} ...", file=sys.stderr)
    return True


def _note(wanted: Path, home: Path) -> None:
    (home / "installed").write_text(wanted.read_text())


def _run(*command: str) -> None:
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=INSTALL_SECONDS)
    except subprocess.TimeoutExpired:
        raise UnavailableError(f"{command[0]} took more than {INSTALL_SECONDS} s") from None
    if done.returncode:
        lines = (done.stderr or done.stdout).strip().splitlines()
        raise UnavailableError(lines[-1] if lines else f"{command[0]} ended with {done.returncode}")
