"""Session and node fields that carry invariants are modified only by their owner."""

from __future__ import annotations

import ast
import re
from functools import cache
from pathlib import Path

import pytest

import redraft

ROOT = Path(redraft.__file__).parent
FLOORS = ("node", "http", "server")
"""The packages that see sessions and nodes."""


@cache
def sources() -> dict[str, str]:
    return {str(path.relative_to(ROOT)): path.read_text() for each in FLOORS for path in (ROOT / each).rglob("*.py")}


@cache
def nodes(file: str) -> list[ast.AST]:
    return list(ast.walk(ast.parse(sources()[file])))


def files_with(pattern: str) -> set[str]:
    return {file for file, text in sources().items() if re.search(pattern, text)}


def setters(field: str) -> set[str]:
    """The files that assign a field of that name in an object other than their own `self`. (A shard has a field
    `closed`, too.)"""
    return {
        file
        for file in files_with(rf"\.{field}\b.* \S?= ")
        for node in nodes(file)
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and node.attr == field
        and ast.unparse(node.value).rpartition(".")[2] not in ("self", "shard")
    }


def facts_of_plain() -> list[str]:
    """The fields of a session that `plain` is computed from."""
    return sorted(
        {
            node.attr
            for function in nodes("node/clients/session.py")
            if isinstance(function, ast.FunctionDef) and function.name in ("_is_plain", "is_resp2_subscriber")
            for node in ast.walk(function)
            if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "self"
        }
    )


def test_only_a_session_changes_its_fast_path_fields() -> None:
    facts = facts_of_plain()
    assert {"multi", "protocol", "closed"} <= set(facts)
    others = {fact: setters(fact) - {"node/clients/session.py"} for fact in facts}
    assert {fact: files for fact, files in others.items() if files} == {}


@pytest.mark.parametrize(
    ("field", "owners"),
    [("blocked", {"node/clients/registry.py"}), ("plain", {"node/shards/context.py"}), ("loading", set())],
)
def test_a_field_is_set_by_its_owner_only(field: str, owners: set[str]) -> None:
    assert setters(field) == owners


def test_a_node_is_notified_when_its_fast_path_conditions_change() -> None:
    """`composition` hands `on_mode_changed` to the pause and the observer."""
    assert files_with("on_mode_changed") == {"node/shards/context.py", "node/lifecycle.py"}
    assert files_with(r"monitors(\[|\.(pop|clear|update|setdefault))") == {"node/stats/recorder.py"}


def test_only_lease_and_read_index_code_creates_a_read_permit() -> None:
    assert files_with(r"(?<!class )\bPermission\(") == {"node/replica/leadership.py", "node/forwarding/read_index.py"}
