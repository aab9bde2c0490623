"""`redraft replicas`, `rebalance` and `diff` against scripted node replies."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

import pytest

from redraft.cli.commands.replicas import (
    STUCK_SECONDS,
    differences,
    format_replica_move,
    promote,
    rebalance_replicas,
    remove_node,
    replicas,
)
from redraft.cli.common.client import Connector, FailoverClient, NodeClient, RefusedError
from redraft.cli.common.progress import ProgressLine
from redraft.errors import EXIT_UNREACHABLE, UserError

MOVE = [b"id", 3, b"from", [1, 2], b"to", [1, 4]]


LATE = RefusedError("UNKNOWN it was not done in time: node 2 is leaving")


class Node:
    """A fake node that returns scripted replies in order."""

    def __init__(self, *answers: Any) -> None:
        self.answers = list(answers)
        self.asked: list[str] = []

    def __call__(self, *words: str, on_wait: Callable[[], None] | None = None) -> Any:
        self.asked.append(" ".join(words[1:]))
        if on_wait is not None:
            on_wait()
        answer = self.answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    def __enter__(self) -> Node:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def close(self) -> None:
        pass


def table(*shards: tuple[int, list[int], list[int]]) -> list[Any]:
    """Build a `REDRAFT TABLE` reply: shards, their replicas and their departing replicas."""
    return [b"shards", [[b"id", number, b"replicas", on, b"leaving", off] for number, on, off in shards]]


def test_rebalance_shows_its_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    """The CLI retries while the node replies that the change is still in progress."""
    shown: list[str] = []
    monkeypatch.setattr(ProgressLine, "show", lambda _, text: shown.append(text))
    node = Node([MOVE, [b"id", 4, *MOVE[2:]]], LATE, [b"version", 7], b"OK")
    looks = Node(table((3, [1, 2], []), (4, [1, 4], [2])), table((3, [4, 1], []), (4, [1, 4], [2])))
    assert len(rebalance_replicas(cast(NodeClient, node), lambda: cast(NodeClient, looks), dry_run=False)) == 2
    assert node.asked == ["REBALANCE PLAN", "REBALANCE", "TABLE", "REBALANCE"]
    assert shown[0] == "[....................] 0 of 2 shards"
    assert shown[1].startswith("[##########..........] 1 of 2 shards, ")


def test_a_dry_run_moves_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    node = Node([MOVE])
    found = rebalance_replicas(cast(NodeClient, node), lambda: cast(NodeClient, node), dry_run=True)
    assert found == [{"id": 3, "from": [1, 2], "to": [1, 4]}]
    assert node.asked == ["REBALANCE PLAN"]
    assert capsys.readouterr() == ("", ""), "the plan is the answer"
    assert format_replica_move(found[0]) == "shard 3: from nodes 1 2 to 1 4"


def test_a_rejected_request_is_reported() -> None:
    node = Node(RefusedError("ERR node 9 is not a member"), [b"version", 7])
    with pytest.raises(RefusedError, match="node 9"):
        replicas(cast(NodeClient, node), 1, [9])


def test_diff_describes_the_changes_between_two_metadata_versions() -> None:
    before = {"level": 8, "nodes": [{"id": 1, "address": "a:1"}, {"id": 2, "address": "b:1"}],
              "shards": [{"id": 1, "replicas": [1, 2], "leaving": []}]}  # fmt: skip
    after = {"level": 8, "nodes": [{"id": 1, "address": "a:2"}, {"id": 3, "address": "c:1"}],
             "shards": [{"id": 1, "replicas": [1, 3], "leaving": [2]}]}  # fmt: skip
    assert [*differences(before, before)] == []
    assert [*differences(before, after)] == [
        "node 1: address a:2, was a:1", "node 2 was removed", "node 3 was added",
        "shard 1: replicas 1 3, was 1 2", "shard 1: leaving 2, was -",
    ]  # fmt: skip


def nobody() -> NodeClient:
    """There is no other node."""
    raise UserError("no node answers at b:1: Connection refused", exit_code=EXIT_UNREACHABLE)


def test_node_removal_waits_while_replicas_are_being_transferred(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Transferring a large shard is a single step, during which the metadata does not change."""
    gone = RefusedError("ERR node 2 is not a member")
    node = Node(LATE, [b"version", 7], *[LATE, [b"version", 8]] * 9, gone, [b"version", 9])
    remove_node(cast(NodeClient, node), nobody, 2, "REMOVE", "2")
    assert node.asked == ["REMOVE 2", "TABLE"] * 11
    assert capsys.readouterr().err.splitlines() == [
        "draining node 2",
        "node 2 is leaving: still in progress; see redraft status",
    ]
    leaderless = RefusedError(f"{LATE}, but nobody leads shard 3: see redraft status")
    stuck = Node(leaderless, [b"version", 7], leaderless, [b"version", 7])
    with pytest.raises(RefusedError, match="nobody leads shard 3"):
        remove_node(cast(NodeClient, stuck), nobody, 2, "REMOVE", "2")
    now = iter([0.0, STUCK_SECONDS - 1, STUCK_SECONDS])
    monkeypatch.setattr("redraft.cli.commands.replicas.time.monotonic", lambda: next(now))
    stuck = Node(*[LATE, [b"version", 7]] * 3)
    with pytest.raises(RefusedError, match="not done in time"):
        remove_node(cast(NodeClient, stuck), nobody, 2, "REMOVE", "2")
    with pytest.raises(RefusedError, match="not a member"):
        remove_node(cast(NodeClient, Node(gone, [b"version", 7])), nobody, 2, "REMOVE", "2")


def test_node_removal_yields_to_a_later_conflicting_request() -> None:
    """Otherwise two retrying callers would undo each other's requests forever."""

    def answers(successor: int | None, version: int = 7) -> list[Any]:
        row = [b"id", 2, b"leaving", 1, b"successor", successor]
        return [b"version", version, b"nodes", [[b"id", 1, b"leaving", 0, b"successor", None], row]]

    node = Node(LATE, answers(4), LATE, answers(5, 8))
    with pytest.raises(UserError, match="has chosen node 5 to replace node 2"):
        remove_node(cast(NodeClient, node), nobody, 2, "REPLACE", "2", "4", successor=4)
    with pytest.raises(UserError, match="has chosen no other node to replace node 2"):
        remove_node(cast(NodeClient, Node(LATE, answers(None))), nobody, 2, "REPLACE", "2", "4", successor=4)


@pytest.mark.parametrize(
    ("words", "then"),
    [(("REMOVE", "2"), "REMOVE 2"), (("REPLACE", "2", "4"), "REPLACE 2 4"), (("LEAVE",), "REMOVE 2")],
)
def test_completion_is_checked_on_another_node_if_the_queried_node_dies(words: tuple[str, ...], then: str) -> None:
    """After a false success, an operator would delete the data of a node that is still a member."""
    dead = UserError("a:1 has closed the connection", exit_code=EXIT_UNREACHABLE)
    here, gone = ([b"version", 8, b"nodes", [[b"id", each, b"leaving", 0]]] for each in (2, 1))
    other = Node(here, b"OK")
    remove_node(cast(NodeClient, Node(LATE, [b"version", 7], dead)), lambda: cast(NodeClient, other), 2, *words)
    assert other.asked == ["TABLE", then]
    remove_node(cast(NodeClient, Node(dead)), lambda: cast(NodeClient, Node(gone)), 2, *words)
    alone = cast(NodeClient, Node(LATE, [b"version", 7], dead))
    with pytest.raises(UserError, match="may still be a member" if words == ("LEAVE",) else "no node answers"):
        remove_node(alone, nobody, 2, *words)


def test_a_promotion_is_reported_even_if_the_node_that_made_it_is_lost() -> None:
    dead = UserError("a:1 has closed the connection", exit_code=EXIT_UNREACHABLE)
    already = RefusedError("ERR node 4 is a voter already")

    def cluster(*answers: Any) -> FailoverClient:
        nodes = iter([Node(answer) for answer in answers])
        return FailoverClient(cast(Connector, lambda: next(nodes)))

    assert promote(cluster(dead, already), 4) == {"promoted": 4}
    with pytest.raises(RefusedError, match="is a voter already"):
        promote(cluster(already), 4)
    with pytest.raises(UserError, match="has closed the connection"):
        promote(cluster(dead, dead, dead), 4)
