"""Heartbeat rounds (thesis 6.4 and 6.4.1). Reads wait for a later round, and leases run from the start of an
acknowledged one."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from redraft.ids import Index
from redraft.raft.ready import ReadState
from redraft.raft.rounds import MAX_ROUNDS, Rounds


def test_a_read_waits_for_a_round_that_began_after_it() -> None:
    rounds = Rounds()
    rounds.begin(0)
    rounds.wait_for_next([7], Index(3))
    assert rounds.on_answered(1) == []
    rounds.begin(10)
    assert rounds.on_answered(2) == [ReadState(7, Index(3))]


def test_a_lease_runs_from_the_start_of_its_round() -> None:
    rounds = Rounds()
    rounds.begin(1000)
    rounds.begin(1050)
    assert rounds.lease_until_ms == -1
    assert rounds.began_ms(1) == 1000
    assert rounds.began_ms(2) == 1050
    rounds.on_answered(2)
    assert rounds.began_ms(1) == 1000, "another member may still answer it"


def test_a_shorter_lease_does_not_replace_a_longer_one() -> None:
    rounds = Rounds()
    rounds.extend_lease(1100)
    rounds.extend_lease(1050)
    assert rounds.lease_until_ms == 1100


def test_a_round_with_unknown_start_confirms_reads_but_grants_no_lease() -> None:
    rounds = Rounds()
    rounds.wait_for_next([1, 2], Index(5))
    rounds.begin(-1)
    assert rounds.on_answered(1) == [ReadState(1, Index(5)), ReadState(2, Index(5))]
    assert rounds.began_ms(1) == -1


def test_unknown_or_old_rounds_grant_no_lease() -> None:
    rounds = Rounds()
    for now_ms in range(MAX_ROUNDS + 1):
        rounds.begin(now_ms)
    assert [rounds.began_ms(number) for number in (-1, 0, 1, 2)] == [-1, -1, -1, 1]
    assert [rounds.began_ms(number) for number in (MAX_ROUNDS + 1, MAX_ROUNDS + 2)] == [MAX_ROUNDS, -1]


def test_a_later_round_restores_a_revoked_lease() -> None:
    rounds = Rounds()
    rounds.begin(1000)
    rounds.extend_lease(1100)
    rounds.begin(1010)
    rounds.revoke_leases()
    assert rounds.lease_until_ms == -1
    assert [rounds.began_ms(number) for number in (1, 2)] == [-1, -1]
    rounds.begin(1020)
    assert rounds.began_ms(3) == 1020


@given(st.lists(st.sampled_from(["begin", "read", "answer", "older answer", "revoke"]), max_size=60))
def test_random_sequences_match_the_specification(steps: list[str]) -> None:
    """Each read is confirmed once, by a later round. A round's start time is kept while it can grant a lease."""
    rounds = Rounds()
    began: dict[int, int] = {}
    asked: dict[int, int] = {}
    for now, step in enumerate(steps):
        if step == "begin":
            rounds.begin(now)
            began[rounds.newest] = now
        elif step == "read":
            asked[now] = rounds.newest
            rounds.wait_for_next([now], Index(now))
            rounds.begin(now)
            began[rounds.newest] = now
        elif step == "revoke":
            rounds.revoke_leases()
            began = dict.fromkeys(began, -1)
        else:
            number = rounds.newest if step == "answer" else rounds.newest // 2
            ready = [state.context for state in rounds.on_answered(number)]
            assert ready == [context for context, before in asked.items() if before < number]
            for context in ready:
                del asked[context]
        assert [rounds.began_ms(number) for number in began] == list(began.values())
        rounds.check()
