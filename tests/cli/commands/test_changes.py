"""`redraft changes --follow` resumes on any node, unless the cluster has lost changes that it already printed."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from unittest.mock import MagicMock

import pytest

from redraft.cli.commands import changes
from redraft.cli.common.client import RefusedError
from redraft.errors import EXIT_UNREACHABLE, UserError


class Node:
    """A fake node that disconnects after sending its changes."""

    def __init__(self, *found: list[Any]) -> None:
        self.found = list(found)
        self.error = UserError("it has closed the connection", exit_code=EXIT_UNREACHABLE)

    def __call__(self, *words: str) -> Any:
        if words[:2] == ("REDRAFT", "SHARDS"):
            return [[b"id", 1, b"applied-index", 2, b"commit-index", 2]]
        _, verb, _, _, first, *options = words
        assert verb == "CHANGES"
        later = [each for each in self.found if each[0] >= int(first)]
        if not later:
            raise self.error
        return later[:1] if "COUNT" in options else later

    def close(self) -> None:
        pass

    def __enter__(self) -> Node:
        return self

    def __exit__(self, *_: object) -> None:
        pass


def change(index: int, value: bytes) -> list[Any]:
    return [index, 1000 * index, [[0, b"SET", b"a", value]]]


@pytest.fixture
def follow(redraft: Callable[..., Any], monkeypatch: pytest.MonkeyPatch) -> Callable[..., Any]:
    """Follow a log from entry 3, using each node in turn."""

    def run(*nodes: Node) -> Any:
        left = iter([Node(), *nodes])

        def reach() -> Node:
            if (node := next(left, None)) is None:
                raise UserError("that was the last one")
            return node

        monkeypatch.setattr(changes, "Connector", lambda *_: reach)
        monkeypatch.setattr(changes, "RETRY_DELAY_SECONDS", 0)
        return redraft("changes", "1", "--follow", "--from", "3", "--json")

    return run


def test_each_change_is_printed_once_across_node_failures(follow: Callable[..., Any]) -> None:
    first, second, third = change(3, b"1"), change(5, b"2"), change(6, b"3")
    done = follow(Node(first, second), Node(first), Node(first, second, third))
    assert [each["index"] for each in done.records] == [3, 5, 6]
    assert "that was the last one" in done.err


@pytest.mark.parametrize("others", [(change(5, b"other"),), (change(6, b"other"), change(7, b"4"))])
def test_entries_that_replaced_lost_changes_are_not_printed_as_their_continuation(
    follow: Callable[..., Any], others: tuple[list[Any], ...]
) -> None:
    """As after a power cut of all nodes with `appendfsync everysec`."""
    first = change(3, b"1")
    done = follow(Node(first, change(5, b"2")), Node(first, *others))
    assert [each["index"] for each in done.records] == [3, 5]
    assert (done.status, "lost entry 5, which was already printed" in done.err) == (1, True)


def test_a_replica_is_found_and_must_be_up_to_date(
    redraft: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    def outsider(*words: str) -> Any:
        nodes = [[b"id", 1, b"address", b"db1:1"], [b"id", 2, b"address", b"db2:1"]]
        table = [b"nodes", nodes, b"shards", [[b"id", 1, b"replicas", [2]]]]
        return {"SHARDS": [[b"id", 1, b"applied-index", None]], "TABLE": table}[words[1]]

    def isolated_replica(*words: str) -> Any:
        if words[0] == "EXISTS":
            raise RefusedError("CLUSTERDOWN", exit_code=4)
        if words[1] == "SHARDS":
            return [[b"id", 1, b"applied-index", 3, b"slots", b"0-99"]]
        return [change(3, b"1")] if words[4] == "-" else []

    nodes = {"": MagicMock(side_effect=outsider), "db2:1": MagicMock(side_effect=isolated_replica)}
    monkeypatch.setattr(changes, "Connector", lambda *_: lambda address="": nodes[address])
    done = redraft("changes", "--json")
    assert (done.status, [each["index"] for each in done.records]) == (4, [3])
    assert "may lack the latest changes" in done.err


@pytest.mark.parametrize(
    ("reply", "indexes"),
    [
        ("ERR this node has no replica of shard 1; see REDRAFT TABLE", [3, 5]),
        ("LOADING this node has not received the cluster's users yet", [3, 5]),
        ("GONE the log is compacted", [3]),
    ],
)
def test_following_continues_after_a_temporary_refusal(
    follow: Callable[..., Any], reply: str, indexes: list[int]
) -> None:
    refusing = Node(change(3, b"1"))
    refusing.error = RefusedError(reply, exit_code=4)
    done = follow(refusing, Node(change(3, b"1"), change(5, b"2")))
    assert [each["index"] for each in done.records] == indexes


def test_a_halted_replica_is_skipped(redraft: Callable[..., Any], monkeypatch: pytest.MonkeyPatch) -> None:
    members = [[b"id", 1, b"address", b"db1:1"], [b"id", 2, b"address", b"db2:1"]]
    replies = {
        "SHARDS": [[b"id", 1, b"applied-index", None, b"commit-index", 2]],
        "TABLE": [b"nodes", members, b"shards", [[b"id", 1, b"replicas", [1, 2]]]],
    }
    halted, healthy = MagicMock(address="db1:1", side_effect=lambda *words: replies[words[1]]), Node(change(3, b"1"))
    halted.__enter__.return_value = halted
    healthy.error = UserError("the end")
    monkeypatch.setattr(changes, "Connector", lambda *_: lambda address="": healthy if address == "db2:1" else halted)
    assert [each["index"] for each in redraft("changes", "--follow", "--json").records] == [3]
