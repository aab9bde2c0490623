"""A member trusts a log only as far as terms were compared. Divergent or missing committed entries are detected at
once, and committed entries are never overwritten."""

from __future__ import annotations

import pytest
from raft.test_late_messages import CONF, FOLLOWER, LAST, LEADER, TERM, answers, append, entry, follower

from redraft.ids import Index, NodeId, Term
from redraft.raft.config import RaftConfig
from redraft.raft.errors import DivergedError
from redraft.raft.member import RaftNode
from redraft.raft.messages import (
    Append,
    AppendReply,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    InstallSnapshot,
    SnapshotMeta,
    VoteReply,
)
from support.memory_log import MemoryStorage

LATER = Term(TERM + 1)


def from_another_past(prev: int, count: int, commit: int) -> Append:
    """Entries from a leader elected after entry 4, while this member has 8 entries of the previous term."""
    entries = [Entry(Index(index), LATER, EntryKind.NORMAL, b"other") for index in range(prev + 1, prev + count + 1)]
    return Append(LEADER, FOLLOWER, LATER, Index(prev), TERM if prev <= 4 else LATER, entries, Index(commit), 0)


@pytest.mark.parametrize("compacted", [0, 3])
@pytest.mark.parametrize(("prev", "count"), [(4, 1), (4, 6), (5, 0), (5, 2), (6, 0), (LAST, 0), (LAST, 1)])
def test_a_conflicting_commit_from_the_leader_stops_the_member(compacted: int, prev: int, count: int) -> None:
    raft, storage = follower(compacted)
    with pytest.raises(DivergedError):
        raft.step(from_another_past(prev, count, commit=prev + count))
    assert raft.commit_index == storage.last_index() == LAST
    assert storage.term(Index(LAST)) == TERM


@pytest.mark.parametrize(("prev", "count"), [(4, 1), (4, 6), (5, 0), (5, 2), (6, 0), (LAST, 0), (LAST, 1)])
def test_a_leader_with_an_uncommitted_conflict_is_told_which_entry_it_lacks(prev: int, count: int) -> None:
    raft, storage = follower(0)
    raft.step(from_another_past(prev, count, commit=4))
    [reply] = answers(raft, storage)
    assert (reply.rejected, reply.is_committed, reply.hint_index, reply.hint_term) == (True, True, LAST, TERM)
    assert storage.last_index() == LAST


def test_a_heartbeat_with_a_conflicting_commit_stops_the_member() -> None:
    raft, _ = follower(0)
    with pytest.raises(DivergedError):
        raft.step(Heartbeat(LEADER, FOLLOWER, LATER, Index(6), 0, Index(6), commit_term=LATER))


def test_a_snapshot_from_a_divergent_history_stops_the_member() -> None:
    raft, _ = follower(0)
    with pytest.raises(DivergedError):
        raft.step(InstallSnapshot(LEADER, FOLLOWER, LATER, SnapshotMeta(Index(6), LATER, CONF), 0))


def test_an_acknowledgement_covers_only_compared_entries() -> None:
    """The append does not cover entries 5 to 8, which the leader may lack."""
    raft, storage = follower(0)
    raft.step(append(2, 2, 4))
    [reply] = answers(raft, storage)
    assert (reply.index, reply.index_term) == (4, TERM)


def test_entries_after_the_compacted_prefix_are_accepted() -> None:
    raft, storage = follower(LAST)
    raft.step(append(LAST - 2, 4, LAST + 1))
    [reply] = answers(raft, storage)
    assert (reply.rejected, reply.index, reply.index_term) == (False, LAST + 2, TERM)
    assert raft.commit_index == LAST + 1


def test_a_heartbeat_commits_no_missing_or_conflicting_entry() -> None:
    """This member acknowledged entry 9 and then lost it."""
    storage = MemoryStorage()
    storage.start = SnapshotMeta(conf=CONF)
    storage.write(HardState(TERM), [entry(index) for index in range(1, LAST + 1)])
    raft = RaftNode(RaftConfig(FOLLOWER), storage, Index(0))
    raft.step(Heartbeat(LEADER, FOLLOWER, LATER, Index(LAST + 1), 0, Index(LAST + 1), commit_term=LATER))
    assert raft.commit_index == 0
    raft.step(Heartbeat(LEADER, FOLLOWER, LATER, Index(LAST), 0, Index(LAST), commit_term=LATER))
    assert raft.commit_index == 0
    raft.step(Heartbeat(LEADER, FOLLOWER, LATER, Index(LAST), 0, Index(LAST), commit_term=TERM))
    assert raft.commit_index == LAST


@pytest.mark.parametrize(("term", "matched", "committed"), [(LATER, 0, 0), (LATER, 4, 4), (TERM, 0, LAST)])
def test_a_heartbeat_without_a_commit_term_commits_only_verified_entries(term, matched, committed) -> None:
    """The leader has compacted the entry, and a power failure may have brought back those that it had replaced."""
    storage = MemoryStorage()
    storage.start = SnapshotMeta(conf=CONF)
    storage.write(HardState(term), [entry(index) for index in range(1, LAST + 1)])
    raft = RaftNode(RaftConfig(FOLLOWER), storage, Index(0))
    if matched:
        raft.step(Append(LEADER, FOLLOWER, term, Index(matched), TERM, [], Index(0), 0))
    raft.step(Heartbeat(LEADER, FOLLOWER, term, Index(LAST), 0, Index(LAST + 4)))
    assert raft.commit_index == committed


def test_only_entries_that_replace_others_forbid_deferring_the_fsync() -> None:
    storage = MemoryStorage()
    storage.start = SnapshotMeta(conf=CONF)
    storage.write(HardState(LATER), [entry(index) for index in range(1, LAST + 1)])
    raft = RaftNode(RaftConfig(FOLLOWER), storage, Index(0))
    for prev, replaces in (4, True), (5, False):
        raft.step(from_another_past(prev, 1, commit=0))
        ready = raft.ready()
        assert (len(ready.entries), ready.forces_sync) == (1, replaces)
        storage.write(ready.hard_state, ready.entries)
        raft.advance(ready)


def leader() -> tuple[RaftNode, MemoryStorage]:
    """Return a leader with eight entries of the previous term and its no-op, all uncommitted locally."""
    storage = MemoryStorage()
    storage.start = SnapshotMeta(conf=CONF)
    storage.write(HardState(TERM), [entry(index) for index in range(1, LAST + 1)])
    raft = RaftNode(RaftConfig(LEADER, pre_vote=False), storage, Index(0))
    raft.campaign()
    answers(raft, storage)
    raft.step(VoteReply(FOLLOWER, LEADER, LATER, granted=True))
    answers(raft, storage)
    assert raft.leader is not None
    return raft, storage


@pytest.mark.parametrize(("index", "term"), [(LAST + 2, LATER), (LAST + 2, Term(0)), (LAST, Term(TERM - 1))])
def test_a_leader_stops_if_a_follower_acknowledges_entries_that_it_lacks(index: int, term: Term) -> None:
    raft, _ = leader()
    with pytest.raises(DivergedError):
        raft.step(AppendReply(FOLLOWER, LEADER, LATER, Index(index), 0, index_term=term))


def test_a_leader_stops_on_learning_that_it_lacks_a_committed_entry() -> None:
    raft, _ = leader()
    reply = AppendReply(FOLLOWER, LEADER, LATER, Index(LAST), 0, True, Index(LAST + 5), TERM, is_committed=True)
    with pytest.raises(DivergedError):
        raft.step(reply)


def test_a_divergent_follower_does_not_count_toward_the_quorum() -> None:
    """The follower detects the divergence itself and stops."""
    raft, storage = leader()
    raft.step(AppendReply(NodeId(3), LEADER, LATER, Index(LAST + 1), 0, index_term=LATER))
    answers(raft, storage)
    assert raft.commit_index == LAST + 1
    raft.step(AppendReply(FOLLOWER, LEADER, LATER, Index(LAST), 0, index_term=Term(TERM - 1)))
    assert raft.leader is not None
    assert raft.leader.followers[FOLLOWER].match == 0


def test_an_older_version_that_sends_no_term_is_still_trusted() -> None:
    raft, _ = leader()
    raft.step(AppendReply(FOLLOWER, LEADER, LATER, Index(LAST), 0))
    assert raft.leader is not None
    assert raft.leader.followers[FOLLOWER].match == LAST
