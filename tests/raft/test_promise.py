"""After responding to a leader, a member promises not to vote for others for an election timeout (thesis 4.2.3 and
6.4.1).

The leader's lease depends on this. Learning of a later term clears the member's leader but not its promise. Only a
leadership transfer lifts the promise, until the member acknowledges that the transfer was aborted.

The duration is the member's own setting, so every response carries it. A promise longer than the current setting is
still honored, even across a restart.
"""

from __future__ import annotations

import pytest
from msgspec import structs

from redraft.ids import NO_NODE, Index, NodeId, Term
from redraft.raft.config import RaftConfig
from redraft.raft.member import RaftNode
from redraft.raft.messages import (
    NO_TRANSFER,
    AnyMessage,
    Append,
    AppendReply,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    SnapshotMeta,
    TimeoutNow,
    Vote,
    VoteReply,
)
from redraft.raft.status import Role
from support.memory_log import MemoryStorage

LEADER, FOLLOWER, OTHER = NodeId(1), NodeId(2), NodeId(3)
TERM, LATER = Term(5), Term(6)
TICKS = 10
TICK_MS = 100
CONFIG = RaftConfig(FOLLOWER, election_ticks=TICKS, tick_ms=TICK_MS, drift_ms=30)

NEWS = [
    AppendReply(OTHER, FOLLOWER, LATER, Index(0), 0, rejected=True),
    HeartbeatReply(OTHER, FOLLOWER, LATER, 0),
    VoteReply(OTHER, FOLLOWER, LATER, False, False),
    VoteReply(OTHER, FOLLOWER, LATER, False, True),
]


def started(config: RaftConfig = CONFIG, hard_state: HardState | None = None) -> RaftNode:
    """Return a member restarted within the same term."""
    storage = MemoryStorage()
    storage.start = SnapshotMeta(conf=ConfState(voters=(LEADER, FOLLOWER, OTHER)))
    storage.write(hard_state or HardState(TERM), [])
    return RaftNode(config, storage, Index(0))


def follower(aborted_transfers: int = 0) -> RaftNode:
    """Return a long-running member that has just answered a leader with the given number of aborted transfers."""
    raft = started()
    for _ in range(TICKS):
        raft.tick(0)
        raft.step(Heartbeat(LEADER, FOLLOWER, TERM, Index(0), 0, aborted_transfers=aborted_transfers))
    sent_messages(raft)
    return raft


def sent_messages(raft: RaftNode) -> list[AnyMessage]:
    messages: list[AnyMessage] = []
    while raft.has_ready():
        ready = raft.ready()
        messages += [*ready.urgent, *ready.messages]
        raft.advance(ready)
    return messages


def votes(raft: RaftNode, vote: Vote) -> bool:
    raft.step(vote)
    return any(isinstance(each, VoteReply) and each.granted for each in sent_messages(raft))


def vote(term: int, *, pre: bool = False, transfer_id: int = NO_TRANSFER) -> Vote:
    return Vote(OTHER, FOLLOWER, Term(term), Index(9), Term(5), pre, transfer_id)


def test_a_promise_may_have_been_made_before_a_restart() -> None:
    restarted = started()
    for tick in range(TICKS):
        for term in (TERM, LATER):
            assert not votes(restarted, vote(term)), f"after {tick} of {TICKS} ticks"
        restarted.tick(0)
    assert votes(restarted, vote(LATER))


@pytest.mark.parametrize("pre", [True, False])
@pytest.mark.parametrize("term", [LATER, LATER + 1])
@pytest.mark.parametrize("news", NEWS, ids=lambda news: type(news).__name__)
def test_a_promise_survives_a_term_change(news: AnyMessage, term: int, pre: bool) -> None:
    raft = follower()
    for tick in range(TICKS):
        if tick == 3:
            raft.step(news)
            assert (raft.term, raft.leader_id) == (LATER, 0)
        assert not votes(raft, vote(term, pre=pre)), f"after {tick} of {TICKS} ticks"
        raft.tick(0)
    assert votes(raft, vote(term, pre=pre))


def test_a_leadership_transfer_ends_the_lease_and_the_promise() -> None:
    raft = follower()
    assert not votes(raft, vote(LATER))
    assert votes(raft, vote(LATER, transfer_id=0))


def test_a_member_ignores_a_transfer_that_it_knows_was_aborted() -> None:
    raft = follower(aborted_transfers=1)
    assert not votes(raft, vote(LATER, transfer_id=0))
    raft.step(TimeoutNow(LEADER, FOLLOWER, TERM, 0))
    assert (raft.role, raft.term) == (Role.FOLLOWER, TERM)
    raft.step(Heartbeat(LEADER, FOLLOWER, TERM, Index(0), 0, aborted_transfers=0))
    assert not votes(raft, vote(LATER, transfer_id=0)), "a late message does not make it forget"
    assert votes(raft, vote(LATER, transfer_id=1))


def test_the_current_transferee_campaigns() -> None:
    raft = follower(aborted_transfers=1)
    raft.step(TimeoutNow(LEADER, FOLLOWER, TERM, 1))
    assert {message.transfer_id for message in sent_messages(raft) if isinstance(message, Vote)} == {1}
    assert (raft.role, raft.term) == (Role.CANDIDATE, LATER)


def test_a_resumed_member_reads_later_messages_before_acting_on_a_transfer() -> None:
    raft = follower()
    raft.step(TimeoutNow(LEADER, FOLLOWER, TERM, 0))
    raft.step(Heartbeat(LEADER, FOLLOWER, TERM, Index(0), 0, aborted_transfers=0))
    raft.step(Heartbeat(LEADER, FOLLOWER, TERM, Index(0), 0, aborted_transfers=1))
    assert not any(isinstance(message, Vote) for message in sent_messages(raft))
    assert (raft.role, raft.term) == (Role.FOLLOWER, TERM)


def test_aborted_transfers_are_counted_per_term() -> None:
    raft = follower(aborted_transfers=1)
    raft.step(Heartbeat(OTHER, FOLLOWER, LATER, Index(0), 0))
    sent_messages(raft)
    assert votes(raft, vote(LATER + 1, transfer_id=0))


def test_a_transfer_may_have_been_aborted_before_a_restart() -> None:
    for ask in (vote(LATER, transfer_id=0), TimeoutNow(LEADER, FOLLOWER, TERM, 0)):
        raft = started()
        for tick in range(TICKS):
            raft.step(Heartbeat(LEADER, FOLLOWER, TERM, Index(0), 0))
            raft.step(ask)
            sent_messages(raft)
            assert (raft.role, raft.term) == (Role.FOLLOWER, TERM), f"after {tick} of {TICKS} ticks"
            raft.tick(0)
        raft.step(ask)
        sent_messages(raft)
        assert raft.term == LATER


def test_the_promise_holds_after_any_number_of_responses() -> None:
    raft = follower()
    for _ in range(3 * TICKS):
        raft.tick(0)
        raft.step(Heartbeat(LEADER, FOLLOWER, TERM, Index(0), 0))
        assert not votes(raft, vote(LATER))


def heard(raft: RaftNode, *, round_: int = 1) -> HardState | None:
    """Deliver a leader message and return the state to persist before responding."""
    raft.step(Heartbeat(LEADER, FOLLOWER, raft.term, Index(0), round_))
    ready = raft.ready()
    assert len(ready.messages) == 1
    raft.advance(ready)
    return ready.hard_state if ready.must_sync else None


def ticks_until_it_votes(raft: RaftNode) -> int:
    """Count the ticks until the member grants a pre-vote to an up-to-date candidate."""
    ticks = 0
    while not votes(raft, vote(raft.term + 1, pre=True)):
        raft.tick(0)
        ticks += 1
    return ticks


def test_each_response_carries_the_promise_duration() -> None:
    raft = started()
    missing = Append(LEADER, FOLLOWER, TERM, Index(7), TERM, [], Index(0), 3)
    there = Append(LEADER, FOLLOWER, TERM, Index(0), Term(0), [Entry(Index(1), TERM)], Index(0), 3)
    snapshot = InstallSnapshot(LEADER, FOLLOWER, TERM, SnapshotMeta(Index(9), TERM), 3)
    for message in (Heartbeat(LEADER, FOLLOWER, TERM, Index(0), 3), missing, there, snapshot):
        raft.step(message)
        (answer,) = sent_messages(raft)
        assert isinstance(answer, HeartbeatReply | AppendReply)
        # The next tick may come at once.
        assert (answer.round, answer.promise_ms, answer.drift_ms) == (3, (TICKS - 1) * TICK_MS, 30), message


def test_a_longer_promise_is_durable_before_it_is_sent() -> None:
    raft = started()
    assert heard(raft) == HardState(TERM, promise_ms=900)
    assert heard(raft) is None
    raft.reconfigure(structs.replace(CONFIG, election_ticks=30))
    assert heard(raft) == HardState(TERM, promise_ms=2900)
    raft.reconfigure(CONFIG)
    assert heard(raft) is None


def test_a_promise_outlives_a_restart_with_a_shorter_election_timeout() -> None:
    assert ticks_until_it_votes(started(CONFIG, HardState(TERM, promise_ms=2900))) == 30
    assert ticks_until_it_votes(started(CONFIG, HardState(TERM, promise_ms=100))) == TICKS
    assert ticks_until_it_votes(started(structs.replace(CONFIG, tick_ms=50), HardState(TERM, promise_ms=2900))) == 59


@pytest.mark.parametrize("again", [True, False])
def test_a_promise_survives_lowering_the_election_timeout(again: bool) -> None:
    raft = started(structs.replace(CONFIG, election_ticks=30))
    heard(raft)
    for _ in range(5):
        raft.tick(0)
    raft.reconfigure(structs.replace(CONFIG, election_ticks=3))
    if again:
        heard(raft)
    assert 25 <= ticks_until_it_votes(raft) <= 26


def test_a_member_does_not_campaign_until_its_promise_expires() -> None:
    raft = started(structs.replace(CONFIG, election_ticks=30))
    heard(raft)
    raft.reconfigure(structs.replace(CONFIG, election_ticks=3))
    for _ in range(29):
        raft.tick(0)
        assert raft.role is Role.FOLLOWER
    for _ in range(2):
        raft.tick(0)
    assert raft.role is Role.PRE_CANDIDATE


def test_a_promise_keeps_its_duration_when_the_tick_length_changes() -> None:
    raft = started()
    heard(raft)
    raft.reconfigure(structs.replace(CONFIG, election_ticks=20, tick_ms=10))
    assert ticks_until_it_votes(raft) * 10 >= TICKS * TICK_MS


def test_an_expired_promise_is_not_retained() -> None:
    raft = started(structs.replace(CONFIG, election_ticks=30))
    heard(raft)
    raft.reconfigure(structs.replace(CONFIG, election_ticks=3))
    for _ in range(30):
        raft.tick(0)
        raft.step(Heartbeat(LEADER, FOLLOWER, raft.term, Index(0), 1))
    raft.step(Append(LEADER, FOLLOWER, TERM, Index(0), Term(0), [Entry(Index(1), TERM, EntryKind.NOOP, b"")], 0, 1))
    assert raft.ready().hard_state == HardState(TERM, promise_ms=200)
    assert ticks_until_it_votes(raft) == 3


def test_a_leader_that_requests_votes_is_no_longer_followed() -> None:
    """The leader has restarted. The promise still holds because its lease may still be in use, but its messages no
    longer extend it (`liveness` checks whom a member follows)."""
    raft = follower()
    raft.step(Vote(LEADER, FOLLOWER, LATER, Index(0), Term(0), pre=True))
    assert sent_messages(raft) == []
    assert raft.leader_id == NO_NODE
    asked = 0
    while raft.role is Role.FOLLOWER:
        raft.tick(0)
        asked += 1
    assert TICKS <= asked <= 2 * TICKS
