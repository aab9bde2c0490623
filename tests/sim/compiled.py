"""Compiles the simulator and the node code with mypyc, for identical runs at about twice the speed.

A copy of the sources is compiled once and cached in `build/` under their digest. mypyc cannot compile a msgspec.Struct,
so modules that define one stay interpreted, except those in `SPLIT`, whose Structs are first moved to a sibling module.
Modules that use other unsupported features (`UNCOMPILED`) also stay interpreted. A build is used only if its runs have
the same digests as interpreted ones. mypyc evaluates generator expressions eagerly, so code that relies on lazy
evaluation must use a generator function.

A build needs a C compiler, setuptools and several minutes, so it pays off only for long simulations.
"""

from __future__ import annotations

import ast
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from hashlib import blake2b
from importlib.metadata import version
from pathlib import Path

from sim.mutations import copy_sources, simulate

FOLDERS = ("raft", "resp", "keyspace", "shard", "cluster", "node")
"""The redraft packages on the simulator's hot path."""
SPLIT = frozenset(
    {
        "redraft/cluster/metadata_group.py",
        "redraft/keyspace/keyspace.py",
        "redraft/node/peers/amnesia.py",
        "redraft/node/transport/handshake.py",
        "redraft/node/transport/outbox.py",
        "redraft/raft/membership.py",
        "redraft/shard/shard.py",
        "tests/sim/disk.py",
    }
)
"""Modules that are compiled without their Structs and enumerations."""
TRIALS = (
    ("--seeds", "1002", "--minutes-virtual", "0.2"),
    ("--seeds", "458120-458125", "--shards", "3", "--only", "move", "--minutes-virtual", "0.3"),
)
"""The runs whose digests are compared: a single shard, and slot migration."""
STRUCT = "(msgspec.Struct"
UNCOMPILED = frozenset(
    {
        "tests/sim/scale_cluster.py",  # assigns to __class__
        "tests/sim/scale_components.py",
        "redraft/resp/reply.py",  # inherits from built-in types
        "redraft/shard/speculation.py",  # inherits from a class with __slots__ that is not compiled
        "redraft/node/base/process_info.py",  # chained assignment in a class body
        "redraft/node/scripts/calls.py",  # inherits from several classes
        "redraft/node/scripts/slot_check.py",  # inherits from a class with __slots__ that is not compiled
        "tests/sim/mutations.py",
        "tests/sim/compiled.py",
        "tests/sim/full_disks.py",  # inherits from a class that is not compiled
        "tests/sim/shell.py",
        "tests/sim/trace_html.py",
        "tests/sim/chaos.py",  # inherits from several classes
        "tests/sim/settings_chaos.py",
        "tests/sim/rollback_chaos.py",
        "tests/sim/stale_read_chaos.py",
        "tests/sim/quiescence_chaos.py",
        "tests/sim/directory_chaos.py",
        "tests/sim/history_chaos.py",
        "tests/sim/move_chaos.py",
        "tests/oracle/drawing.py",  # uses hypothesis internals
        "tests/sim/any_commands.py",
    }
)
CONFIG = """
[tool.mypy]
strict = true
python_version = "{version}"
mypy_path = "tests"
implicit_reexport = true
ignore_missing_imports = true
warn_unused_ignores = false
disable_error_code = ["type-arg", "no-any-return"]

[[tool.mypy.overrides]]
module = ["support.*", "oracle.*", "upgrade.*"]
ignore_errors = true
"""
SETUP = """
from mypyc.build import mypycify
from setuptools import setup

setup(name="simulator", packages=[], package_dir={{"sim": "tests/sim"}}, ext_modules=mypycify(
    ["--config-file", "pyproject.toml", *{files!r}], opt_level="1", debug_level="0",
))
"""


class CompileError(Exception):
    """The build failed, or behaves differently from the interpreted code."""


def compiled(root: Path, report: Callable[[str], None]) -> Path:
    """Return the root of the compiled copy of the sources, building it if necessary. Raises CompileError."""
    whole = blake2b(f"{sys.version} {version('mypy')}".encode(), digest_size=8)
    for path in _sources(root):
        whole.update(path.read_bytes())
    copy = root / "build" / f"simulator-{whole.hexdigest()}"
    if copy.exists():
        return copy
    staging = copy.with_suffix(".staging")
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir(parents=True)
    copy_sources(root, staging)
    files = [str(path.relative_to(staging)) for path in _sources(staging)]
    files = [file for file in files if file.startswith("tests/sim/") or file.split("/")[1] in FOLDERS]
    files = [file for file in files if file not in UNCOMPILED and not file.endswith("__init__.py")]
    for file in [file for file in files if STRUCT in (staging / file).read_text()]:
        if file in SPLIT:
            move_structs(staging, file)
        else:
            files.remove(file)
    (staging / "pyproject.toml").write_text(CONFIG.format(version=f"{sys.version_info[0]}.{sys.version_info[1]}"))
    (staging / "setup.py").write_text(SETUP.format(files=files))
    report(f"compiling {len(files)} modules; this takes several minutes")
    command = [sys.executable, "setup.py", "-q", "build_ext", "--inplace"]
    environment = {**os.environ, "MYPYPATH": "tests"}
    done = subprocess.run(command, cwd=staging, capture_output=True, text=True, env=environment, check=False)
    if done.returncode:
        raise CompileError(f"mypyc failed in {staging}:\n{(done.stdout + done.stderr)[-4000:]}")
    for trial in TRIALS:
        runs = [re.findall(r"^seed .*; [0-9a-f]{16} ", simulate(each, *trial).stdout, re.M) for each in (root, staging)]
        if runs[0] != runs[1] or not runs[0]:
            raise CompileError(f"the build in {staging} differs from the interpreted code:\n{runs[0]}\n{runs[1]}")
    staging.rename(copy)
    return copy


def _sources(root: Path) -> Iterator[Path]:
    for folder in ("redraft", "tests/sim"):
        for path in sorted((root / folder).rglob("*.py")):
            if not path.name.startswith("test_"):
                yield path


def move_structs(copy: Path, file: str) -> None:
    """Move the Structs and enumerations of a module to a sibling module."""
    path = copy / file
    module = ast.parse(path.read_text())
    lines = path.read_text().splitlines(keepends=True)
    moved = [node for node in module.body if isinstance(node, ast.ClassDef) and _is_moved(node)]
    imports = [node for node in module.body if isinstance(node, ast.Import | ast.ImportFrom)]
    names = {each.id for node in moved for each in ast.walk(node) if isinstance(each, ast.Name)}
    needed = [node for node in module.body if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) in names]
    text = "".join("".join(lines[node.lineno - 1 : node.end_lineno]) + "\n\n" for node in [*imports, *needed, *moved])
    path.with_name(f"{path.stem}_structs.py").write_text(text)
    for node in reversed(moved):
        lines[node.lineno - 1 : node.end_lineno] = []
    name = file.removeprefix("tests/").removesuffix(".py").replace("/", ".")
    lines.insert(imports[-1].end_lineno or 0, f"from {name}_structs import {', '.join(node.name for node in moved)}\n")
    path.write_text("".join(lines))


def _is_moved(node: ast.ClassDef) -> bool:
    return bool(node.bases) and ast.unparse(node.bases[0]) in ("msgspec.Struct", "enum.IntEnum")
