"""Imports go down the floors only, and what is one floor's business is imported nowhere else (docs/architecture.md)."""

from __future__ import annotations

import ast
from functools import cache
from pathlib import Path

import pytest

import redraft

ROOT = Path(redraft.__file__).parent

FLOORS = {
    0: [
        "archive_location",
        "__init__", "addresses", "errors", "ids", "clock", "settings", "options", "inert_options", "option_kinds",
        "access_rules", "config_redaction",
        "option_lists", "config_file", "glob", "integers", "levels", "metric", "often",
    ],
    1: ["raft", "values", "rdb", "resp", "slots"],
    2: ["storage", "keyspace", "scripting"],
    3: ["commands"],
    4: ["shard", "cluster"],
    5: ["node", "http"],
    6: ["server"],
    7: ["cli"],
    8: ["__main__"],
}  # fmt: skip
"""What stands on each floor: a package, or a module at the top."""

FLOOR_OF = {name: floor for floor, names in FLOORS.items() for name in names}

ONLY_IN = {
    "trio": {"server"},
    "rocksdict": {"storage"},
    "socket": {"cli", "server"},
    "select": {"cli", "server"},
    "threading": {"cli", "server"},
    "hiredis": {"resp", "shard"},
    "anycrc": {"rdb", "storage"},
    "lupa": {"scripting"},
    "starlette": {"http", "server"},
    "hypercorn": {"server"},
}
"""Libraries, and the only packages that may import them. Packages that are sans-IO know none of the first five."""

CLOCKS_AND_CHANCE = {
    "time": {"cli", "server", "storage", "clock"},
    "random": {"commands", "keyspace", "node", "raft", "server", "shard"},
}
"""`random` is imported for the type of what is handed in; only the server makes one that is not seeded."""


def sources() -> list[Path]:
    return sorted(ROOT.rglob("*.py"))


def place(path: Path) -> str:
    """The package, or the top module, that a file belongs to."""
    relative = path.relative_to(ROOT)
    return relative.parts[0] if len(relative.parts) > 1 else relative.stem


@cache
def parsed(path: Path) -> ast.Module:
    return ast.parse(path.read_text())


@cache
def imports(path: Path) -> list[str]:
    """The full names of the modules that a file imports, those for type checking included."""
    found: list[str] = []
    for node in ast.walk(parsed(path)):
        if isinstance(node, ast.Import):
            found += (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}: relative import"
            assert node.module is not None
            found += (node.module, *(f"{node.module}.{alias.name}" for alias in node.names))
    return found


@pytest.mark.parametrize("path", sources(), ids=lambda path: str(path.relative_to(ROOT)))
def test_a_file_imports_from_lower_floors_and_its_own_place_only(path: Path) -> None:
    here = place(path)
    assert here in FLOOR_OF, f"{here} has no floor"
    for name in imports(path):
        parts = name.split(".")
        if parts[0] != "redraft" or len(parts) < 2 or parts[1] == "__version__":
            continue
        there = parts[1]
        lower = FLOOR_OF[there] < FLOOR_OF[here] or FLOOR_OF[here] == FLOOR_OF[there] == 0
        assert lower or there == here, f"{path} imports {name}, which is not below it"


@pytest.mark.parametrize("path", sources(), ids=lambda path: str(path.relative_to(ROOT)))
def test_a_library_is_imported_where_it_belongs_only(path: Path) -> None:
    for name in imports(path):
        top = name.partition(".")[0]
        allowed = {**ONLY_IN, **CLOCKS_AND_CHANCE}.get(top)
        assert allowed is None or place(path) in allowed, f"{path} imports {name}"


def test_every_folder_says_what_lives_there() -> None:
    for path in ROOT.rglob("__init__.py"):
        assert ast.get_docstring(parsed(path)) or path.parent == ROOT, path


def test_every_module_opens_with_what_it_is_for() -> None:
    for path in sources():
        assert ast.get_docstring(parsed(path)) or path == ROOT / "__init__.py", path


def circle(modules: dict[str, set[str]]) -> list[str]:
    """Modules that import each other, if any do: each the next, and the last one the first."""
    done: set[str] = set()
    road: list[str] = []

    def walk(module: str) -> list[str]:
        if module in road:
            return road[road.index(module) :]
        if module in done:
            return []
        road.append(module)
        for other in sorted(modules[module]):
            if found := walk(other):
                return found
        done.add(road.pop())
        return []

    return next(filter(None, map(walk, sorted(modules))), [])


def test_a_circle_of_imports_is_found() -> None:
    assert circle({"a": {"b", "c"}, "b": {"c"}, "c": set()}) == []
    assert circle({"a": {"b"}, "b": {"c"}, "c": {"d", "b"}, "d": set()}) == ["b", "c"]


def test_no_modules_import_each_other_not_for_types_either() -> None:
    """Who is asked by what it uses itself declares that in a Protocol of its own (see `node.links.Receiver`)."""
    names = {path: "redraft." + ".".join(path.relative_to(ROOT).with_suffix("").parts) for path in sources()}
    modules = {name: set(imports(path)) & set(names.values()) for path, name in names.items()}
    assert circle(modules) == []


KNOW_A_SIDE = {"composition", "node", "session_context"}
"""Who puts a node together, has its sides do a tick's work, and hands them to the commands that concern a node."""


def test_no_part_of_a_node_holds_the_whole_of_it() -> None:
    """What a part asks of its node is declared beside it (`Host`)."""
    modules = {path.stem: set(imports(path)) for path in (ROOT / "node").rglob("*.py")}
    assert {name for name, known in modules.items() if "redraft.node.node.Node" in known} == {"composition"}
    parts = {path.stem for path in (ROOT / "node").glob("*.py")}
    assert {name for name in parts if "redraft.node.side.Side" in modules[name]} == KNOW_A_SIDE
