"""`redraft export` leaves no file that lacks keys."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from redraft.cli import exporting
from redraft.cli.client import Reacher
from support.processes import Server


@pytest.mark.parametrize(("last_move", "status"), [(0, 0), (1, 4)], ids=["something else", "a move"])
def test_the_node_that_is_asked_has_not_heard_of_a_change_that_another_knows(
    server: Server, redraft: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path, last_move: int,
    status: int,
) -> None:  # fmt: skip
    table_of = exporting._table

    def table_among_two(reach: Reacher, address: str = "") -> dict[str, Any]:
        table = table_of(reach)
        table["nodes"] = [*table["nodes"], [b"id", 2, b"address", b"other:1"]]
        return table | {"version": table["version"] + 1, "last-move": last_move} if address == "other:1" else table

    monkeypatch.setattr(exporting, "_table", table_among_two)
    done = redraft("export", "--rdb", str(tmp_path / "dump.rdb"), "-a", f"127.0.0.1:{server.port}")
    assert (done.status, "has not heard of a move" in done.err) == (status, bool(status))
    assert [each.name for each in tmp_path.glob("dump*")] == ([] if status else ["dump.rdb"])
