"""Error codes work between this version and the releases, in both directions.

The literals here record what commits da765e1 and 5cc3861f send and search for. Never update them to follow the source.
"""

from __future__ import annotations

from typing import NamedTuple

import pytest

from redraft import error_codes as codes
from redraft.commands.errors import UNBLOCKED_BY_CHANGE
from redraft.error_codes import ErrorCode

CODES = {each.name: each for each in vars(codes).values() if isinstance(each, ErrorCode)}
FIELDS = dict.fromkeys(("reason", "node", "nodes", "change", "shards", "command", "level", "current"), "7")
STALE_SPLIT = "slots have begun to move meanwhile: look again, and say it again"


class Released(NamedTuple):
    code: str
    searches_for: str
    sends: str


RELEASED = [
    Released("NOT_BOOTSTRAPPED", "founded", "ERR the cluster is not founded yet"),
    Released(
        "NOT_BOOTSTRAPPED", "founded", "ERR the cluster is being founded anew by what was left of it: in a moment"
    ),
    Released("NOT_A_MEMBER", "node 4 is not a member", "ERR node 4 is not a member"),
    Released("ALREADY_VOTER", "is a voter already", "ERR node 4 is a voter already"),
    Released("CHANGE_IN_PROGRESS", "a change is under way: ", "ERR a change is under way: node 3 is leaving"),
    Released("CHANGE_TIMED_OUT", "UNKNOWN it was not done in time: ", "UNKNOWN it was not done in time: node 2 leaves"),
    Released("SHARD_LEADERLESS", "but nobody leads", ", but nobody leads shard 3: see redraft status"),
    Released(
        "NO_QUORUM",
        "recover",
        "CLUSTERDOWN there is no majority, since these do not answer: 2, 3. Start them again; if they are gone for"
        " good, see redraft recover",
    ),
    Released(
        "LEVEL_TOO_LOW",
        "needs feature level",
        "ERR 'eval' needs feature level 3, and the cluster is at 2 until all of its nodes run a version that knows it",
    ),
    Released("ALREADY_SPLIT", "is divided so already", "ERR shard 4 is divided so already"),
    Released("STALE_SPLIT", STALE_SPLIT, f"ERR {STALE_SPLIT}"),
    Released("MOVE_FINISHED", "is over", "ERR move 4 is over"),
]
each_released_error = pytest.mark.parametrize("released", RELEASED, ids=lambda each: each.code)


def matching(text: str) -> set[str]:
    return {name for name, code in CODES.items() if code.matches(f"redraft: {text}")}


def test_every_legacy_phrase_is_tested() -> None:
    assert {each.code for each in RELEASED} == {name for name, code in CODES.items() if code.legacy_phrase}


@each_released_error
def test_a_released_error_matches_only_its_code(released: Released) -> None:
    assert matching(released.sends) == {released.code}


@each_released_error
def test_all_versions_recognize_a_current_error(released: Released) -> None:
    text = f"{released.sends.split()[0]} {CODES[released.code].message(4, **FIELDS)}"
    assert matching(text) == {each.code for each in RELEASED if each.searches_for in text} == {released.code}


def test_tags_take_precedence_over_wording() -> None:
    assert matching("ERR move 4 is over [ALREADY_SPLIT 1]") == {"ALREADY_SPLIT"}
    assert matching("ERR move 4 is over [FROM_A_LATER_VERSION]") == set()


def test_an_error_can_carry_two_codes() -> None:
    text = codes.CHANGE_TIMED_OUT.message(change=f"[::1]:7000 is leaving, {codes.SHARD_LEADERLESS.message(shards=3)}")
    assert matching(text) == {"CHANGE_TIMED_OUT", "SHARD_LEADERLESS"}


def test_a_code_without_a_legacy_phrase_needs_its_tag() -> None:
    code = ErrorCode("NEW", "something new")
    assert code.matches(code.message())
    assert not code.matches("ERR something new")


@pytest.mark.parametrize("text", ["ERR node 14 is not a member", "ERR unknown node [NOT_A_MEMBER 14]"])
def test_the_subject_must_be_equal(text: str) -> None:
    assert [node for node in (1, 4, 14) if codes.NOT_A_MEMBER.matches(text, node)] == [14]


@pytest.mark.parametrize("phrase", ["", "ERR a change is under way: "])
@pytest.mark.parametrize("tag", ["", " [CHANGE_IN_PROGRESS]"])
def test_the_detail_omits_phrase_and_tag(phrase: str, tag: str) -> None:
    assert codes.CHANGE_IN_PROGRESS.detail(f"{phrase}node 3 is leaving{tag}") == "node 3 is leaving"


def test_texts_that_are_compared_byte_for_byte_are_frozen() -> None:
    assert codes.UNKNOWN_OUTCOME == (
        "UNKNOWN the leader was lost before the outcome of the write was known: it may or may not have been applied"
    )
    assert codes.NOT_PROPOSED == "CLUSTERDOWN the write was refused: this node leads no more"
    assert codes.NO_LEADER == "CLUSTERDOWN no leader was found in time: the command was not executed"
    assert codes.IS_MOVING == "CLUSTERDOWN the slot is on its way to another shard, which takes too long"
    assert codes.EARLIER_WRITE_FAILED == (
        "CLUSTERDOWN an earlier write in the pipeline failed: the command was not executed"
    )
    assert codes.STALE_MIGRATION == "ERR the move goes on otherwise"
    assert codes.NO_DISK == (
        "MISCONF the disks of this shard's nodes are nearly full: commands that need room are refused until there is "
        "some again (disk-reserve)"
    )
    assert codes.REPLY_TOO_LARGE == "OOM the reply does not fit in this node's memory: request less data at a time"
    assert codes.TOO_LARGE_TO_FORWARD == (
        "ERR the replies are too large to be passed on to this node: ask the leader, or for less at a time"
    )
    assert codes.NO_REPLICAS == (
        "NOMASTERLINK a copy can be had here, but no changes follow it: see redraft export and redraft changes"
    )
    assert codes.FENCED == "OUTCAST this node does not take that peer any more: "
    assert codes.REMOVED == "was removed from the cluster"
    assert UNBLOCKED_BY_CHANGE == (
        "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"
    )
