"""Builds the LD_PRELOAD libraries in this directory."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path


def build_shim(name: str, directory: Path) -> Path | None:
    """Compile `NAME.c` into a directory. Returns None without a C compiler."""
    if (compiler := shutil.which("cc")) is None:
        return None
    source, library = Path(__file__).with_name(f"{name}.c"), directory / f"{name}.so"
    subprocess.run([compiler, "-shared", "-fPIC", "-O2", "-o", str(library), str(source), "-ldl"], check=True)
    return library
