"""Each part of an `Operation` is changed only by its own methods."""

from __future__ import annotations

import ast
from pathlib import Path
from unittest import mock

import pytest

import redraft
from redraft.sharding.transactions.operation import Operation

PARTS = {"attempt_state", "waiting_time"}


def foreign_assignments(source: str) -> list[str]:
    """The fields that some code sets in an operation or its parts, other than through `self`."""
    with mock.patch.object(Operation, "__abstractmethods__", frozenset()):
        operation = Operation(mock.Mock())
    request_fields = {*vars(operation), *vars(Operation), *Operation.__annotations__}
    part_fields = {field for part in PARTS for field in getattr(operation, part).__struct_fields__}
    found = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
            owner = ast.unparse(node.value).rpartition(".")[2]
            sets_request = owner.startswith("operation") and node.attr in request_fields
            sets_part = owner in PARTS or (owner in ("state", "first") and node.attr in part_fields)
            if sets_request or sets_part:
                found.append(ast.unparse(node))
    return found


@pytest.mark.slow
def test_no_other_code_sets_a_field_of_an_operation() -> None:
    sources = {path: path.read_text() for path in Path(redraft.__file__).parent.rglob("*.py")}
    users = {path: source for path, source in sources.items() if "redraft.sharding.transactions" in source}
    assert users
    assert not [(path.name, field) for path, source in users.items() for field in foreign_assignments(source)]


@pytest.mark.parametrize(
    "statement", ["operation.map_version = 0", "self.waiting_time.place += 1", "state.is_pooled, other = True, 1"]
)
def test_such_an_assignment_is_found(statement: str) -> None:
    assert foreign_assignments(statement)
