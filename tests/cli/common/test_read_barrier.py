"""`redraft changes` succeeds only if it has printed every acknowledged write."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from unittest.mock import MagicMock

import pytest

from redraft.cli.commands import changes
from redraft.cli.common import read_barrier
from redraft.cli.common.client import RefusedError
from redraft.errors import EXIT_UNREACHABLE, UserError
from support.fleet import Fleet, say
from support.processes import ReplyError


def connect(fleet: Fleet, number: int) -> MagicMock:
    client = fleet[number].connect()

    def call(*words: str | bytes) -> Any:
        replies = say(fleet, client, " ".join(word if isinstance(word, str) else word.decode() for word in words))
        if not replies or isinstance(replies[0], ReplyError):
            raise RefusedError(f"{words}: {replies}", exit_code=4)
        return replies[0]

    node = MagicMock(side_effect=call)
    node.__enter__.return_value = node
    return node


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("number", "is_isolated"), [(1, False), (2, False), (1, True), (2, True)])
def test_stale_reads_do_not_hide_that_a_node_is_isolated(
    redraft: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, number: int, is_isolated: bool
) -> None:
    fleet = Fleet()
    fleet.elect()
    fleet.pass_time(2000)
    assert say(fleet, fleet[number].connect(), "CONFIG SET read-consistency stale", "SET k v") == [b"OK", b"OK"]
    if is_isolated:
        fleet.cut(number)
        fleet.pass_time(1000)
    monkeypatch.setattr(changes, "Connector", lambda *_: lambda address="": connect(fleet, 1 if address else number))
    done = redraft("changes")
    assert done.status == (4 if is_isolated else 0), done.err
    assert '"k" "v"' in done.out
    assert ("may lack the latest changes" in done.err) == is_isolated


def replica(commit_index: int, consistency: bytes = b"linearizable") -> MagicMock:
    replies = {
        "ALL": [[b"id", 1, b"slots", b"0-16383", b"leader-id", 1, b"commit-index", commit_index]],
        "STATUS": [b"node-id", 2, b"cluster-id", b"c"],
        "TABLE": [b"nodes", [[b"id", 1, b"address", b"db1:1"]]],
        "read-consistency": [b"read-consistency", consistency],
    }
    node = MagicMock(side_effect=lambda *words: replies.get(words[-1]))
    node.__enter__.return_value = node
    return node


def test_a_follower_that_stays_behind_its_leader_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_barrier, "CATCH_UP_SECONDS", -1)
    with pytest.raises(UserError, match="at entry 3, its leader at 9"):
        read_barrier.catch_up(MagicMock(return_value=replica(9)), replica(3), 1)


def test_an_unreachable_leader_is_an_error_only_with_stale_reads(capsys: pytest.CaptureFixture[str]) -> None:
    reach = MagicMock(side_effect=UserError("no node answers", exit_code=EXIT_UNREACHABLE))
    read_barrier.catch_up(reach, replica(3), 1)
    assert "cannot check whether" in capsys.readouterr().err
    with pytest.raises(UserError, match="may lack the latest changes"):
        read_barrier.catch_up(reach, replica(3, b"stale"), 1)
