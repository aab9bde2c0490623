"""The cluster subcommands succeed only if they did what was asked."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from redraft.cli.commands import leaders
from redraft.errors import UserError
from support.processes import free_port


@pytest.mark.parametrize(
    ("words", "copies", "message"),
    [
        (["leave"], 2, "takes one address"),
        (["leave", "--if-scaled-down", ""], 1, "needs the name of a StatefulSet"),
        (["rebalance", "--only", "replicas", "--by", "load"], 1, "--by applies to slots"),
    ],
)
def test_ambiguous_or_ignored_arguments_are_refused(
    redraft: Callable[..., Any], words: list[str], copies: int, message: str
) -> None:
    done = redraft(*words, "-a", ",".join(f"127.0.0.1:{free_port()}" for _ in range(copies)))
    assert (done.status, message in done.err) == (2, True)


class LaggingCluster:
    """Node 1 leads both shards. Node 2 takes over the second at the third request."""

    requests = 0

    def __call__(self, _: str, subcommand: str) -> Any:
        if subcommand == "TABLE":
            shards = [[b"id", shard, b"slots", [], b"replicas", [1, 2]] for shard in (1, 2)]
            return [b"nodes", [[b"id", node, b"leaving", 0] for node in (1, 2)], b"shards", shards]
        if subcommand == "SHARDS":
            return [[b"id", each, b"slots", b"7", b"leader-id", each if self.requests >= 3 else 1] for each in (1, 2)]
        self.requests += 1
        return b"OK"


def test_balance_leaders_asks_until_leadership_has_moved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leaders, "POLL_SECONDS", 0)
    cluster = LaggingCluster()
    leaders.balance_leaders(cluster)
    assert cluster.requests == 3


def test_balance_leaders_names_what_did_not_move(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leaders, "TRANSFER_SECONDS", 0)
    with pytest.raises(UserError, match="in time: shard 2 to node 2;") as raised:
        leaders.balance_leaders(LaggingCluster())
    assert raised.value.exit_code == 5
