"""`redraft export` leaves no file that lacks keys."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from redraft.cli import exporting
from redraft.cli.client import NodeClient
from support.processes import Server, free_port


@pytest.mark.parametrize(("last_move", "status"), [(0, 0), (1, 4)], ids=["something else", "a move"])
def test_the_node_that_is_asked_has_not_heard_of_a_change_that_another_knows(
    server: Server, redraft: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path, last_move: int,
    status: int,
) -> None:  # fmt: skip
    """The server plays both nodes: the third table that it tells is the other's. A further node is down."""
    here, dead = f"127.0.0.1:{server.port}", f"127.0.0.1:{free_port()}"
    table_of, asked = exporting._table, count(1)

    def table_among_others(node: NodeClient) -> dict[str, Any]:
        table = table_of(node)
        table["nodes"] = [[b"address", each.encode(), b"incarnation", b"some"] for each in (dead, here)]
        return table | {"version": table["version"] + 1, "last-move": last_move} if next(asked) == 3 else table

    monkeypatch.setattr(exporting, "_table", table_among_others)
    done = redraft("export", "--rdb", str(tmp_path / "dump.rdb"), "-a", here)
    assert (done.status, "has not heard of a move" in done.err) == (status, bool(status))
    assert f"no node answers at {dead}: Connection refused; it cannot be asked" in done.err
    assert [each.name for each in tmp_path.glob("dump*")] == ([] if status else ["dump.rdb"])
