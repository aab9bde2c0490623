"""Each wait of a non-blocking request ends with an error that says whether the request ran."""

from __future__ import annotations

from contextlib import ExitStack
from unittest import mock

import hiredis
import pytest

from redraft.cluster.slot_moves import MoveSlots
from redraft.error_codes import NO_LEADER, NOT_PROPOSED, UNKNOWN_OUTCOME
from redraft.levels import NEWEST
from redraft.node.base import wait_limit
from redraft.node.base.wait_limit import MIN_LEADER_WAIT_MS
from redraft.node.forwarding.request_handler import RequestHandler
from redraft.raft.leader import Leader
from redraft.sharding.migration.manager import MigrationManager
from redraft.sharding.transactions.commit import coordinator
from redraft.sharding.transactions.commit.coordinator import Coordinator
from redraft.sharding.transactions.commit.lock_set import LockSet
from redraft.sharding.transactions.commit.speculation import Speculation
from redraft.sharding.transactions.participant.branches import Branches
from redraft.sharding.transactions.participant.participant import Participant
from redraft.slots import key_slot
from support.cross_shard import A, B, C, D, key_in, run, sharded_fleet, start
from support.fleet import RAFT_TICK_MS, Fleet
from support.processes import ReplyError
from support.shards import OneShardWorld, finish_moves, fleet_of_two_shards, know_each_other

STALL_MS, LIMIT_MS = 1000, 6000
NOT_RUN, UNKNOWN = [ReplyError(NO_LEADER)], [ReplyError(UNKNOWN_OUTCOME)]
SCRIPT = f"EVAL return(redis.call([[incr]],KEYS[1])+redis.call([[incr]],KEYS[2])) 2 {A} {B}"


@pytest.fixture(autouse=True)
def short_limit(monkeypatch):
    monkeypatch.setattr(wait_limit, "FAILOVER_MS", LIMIT_MS - STALL_MS)


@pytest.fixture
def fleet():
    return sharded_fleet(node_stall_timeout=STALL_MS)


def replies_at_the_limit(fleet, *clients):
    fleet.pass_time(LIMIT_MS - 4 * RAFT_TICK_MS)
    assert [each.replies() for each in clients] == [[]] * len(clients)
    fleet.pass_time(10 * RAFT_TICK_MS)
    return [each.replies() for each in clients]


def no_commits(fleet, node, shard):
    stuck, commit = fleet[node].node.shards[shard].shard.raft.leader, Leader.commit
    return mock.patch.object(Leader, "commit", lambda leader: leader is not stuck and commit(leader))


def stuck_script(fleet):
    """Start a script at node 3 that renews its locks and never runs."""

    def wait(*_):
        while True:
            yield

    with mock.patch.object(Speculation, "run", wait):
        client = start(fleet, SCRIPT, node=3)
        fleet.settle()
    assert fleet[2].node.shards[1].locks.holders
    return client


def test_a_lock_that_is_renewed_but_not_used_is_revoked_when_it_delays_others(fleet):
    stuck_script(fleet)
    reader = start(fleet, f"INCR {B}", node=2)
    fleet.pass_time(STALL_MS - 2 * RAFT_TICK_MS)
    assert reader.replies() == []
    fleet.pass_time(6 * RAFT_TICK_MS)
    assert reader.replies() == [1]


@pytest.mark.slow
def test_requests_behind_a_lock_that_never_ends_fail_without_effect(fleet):
    with mock.patch.object(Branches, "tick"), mock.patch.object(Coordinator, "tick"):
        stuck_script(fleet)
        clients = [start(fleet, f"INCR {B}", node=node) for node in (1, 2)]
        assert replies_at_the_limit(fleet, *clients) == [NOT_RUN] * 2
    clients[0].ask(f"INCR {B}")
    fleet.pass_time(2 * STALL_MS)
    assert clients[0].replies() == [1]


@pytest.mark.slow
def test_a_transaction_that_gets_no_lock_fails_without_effect(fleet):
    with mock.patch.object(LockSet, "receive"):
        clients = [start(fleet, line) for line in (SCRIPT, f"MSET {A} 1 {B} 1", f"MGET {A} {B}")]
        assert replies_at_the_limit(fleet, *clients) == [NOT_RUN] * 3
    assert run(fleet, f"MGET {A} {B}", SCRIPT) == [[None, None], 2]


@pytest.mark.slow
def test_an_overdue_transaction_makes_no_shard_unavailable_that_has_granted_its_lock(fleet):
    availability = fleet[1].node.transactions.coordinator._env.availability
    with (
        mock.patch.object(Branches, "_delays_others", return_value=False),
        mock.patch.object(fleet[3].node.transactions.coordinator, "_find_overdue", return_value=[]),
        mock.patch.object(availability, "report_failure", wraps=availability.report_failure) as report_failure,
    ):
        stuck_script(fleet)
        assert replies_at_the_limit(fleet, start(fleet, f"MSET {key_in(0, 'free')} 1 {B} 1")) == [NOT_RUN]
    assert report_failure.call_args_list == [mock.call(1)]


@pytest.mark.slow
def test_a_transaction_that_has_all_its_locks_ends_at_the_limit_too():
    fleet = sharded_fleet("remote", node_stall_timeout=STALL_MS)
    with mock.patch.object(Participant, "_on_submit"):
        assert replies_at_the_limit(fleet, start(fleet, f"MGET {B} {C}")) == [NOT_RUN]


@pytest.mark.slow
def test_client_pause_has_its_own_timeout(fleet):
    run(fleet, f"CLIENT PAUSE {LIMIT_MS + 2000} WRITE", node=2)
    clients = [start(fleet, line, node=node) for node in (1, 2) for line in (f"SET {B} 1", f"MSET {A} 1 {B} 1")]
    assert replies_at_the_limit(fleet, *clients) == [[]] * 4
    fleet.pass_time(2000)
    assert [each.replies() for each in clients] == [[b"OK"]] * 4


@pytest.mark.slow
def test_client_pause_excuses_no_transaction_in_other_shards(fleet):
    run(fleet, f"CLIENT PAUSE {2 * LIMIT_MS} WRITE", node=3)
    paused = start(fleet, f"MSET {C} 1 {D} 1")
    fleet.pass_time(4 * RAFT_TICK_MS)
    with no_commits(fleet, 2, 1):
        run(fleet, f"INCR {B}", node=2)
        assert replies_at_the_limit(fleet, paused, start(fleet, f"MSET {A} 1 {B} 1")) == [[], NOT_RUN]


@pytest.mark.slow
def test_a_transaction_that_is_never_prepared_has_an_unknown_outcome(fleet):
    with no_commits(fleet, 2, 1):
        client = start(fleet, f"MSET {A} 1 {B} 1")
        fleet.pass_time(MIN_LEADER_WAIT_MS)
        assert replies_at_the_limit(fleet, client) == [UNKNOWN]


@pytest.mark.slow
def test_no_transaction_times_out_while_leaders_may_not_report_a_pause(fleet, monkeypatch):
    monkeypatch.setattr(coordinator, "PAUSE_REPORTS", NEWEST + 1)
    with no_commits(fleet, 2, 1):
        run(fleet, f"INCR {B}", node=2)
        assert replies_at_the_limit(fleet, start(fleet, f"MSET {A} 1 {B} 1")) == [[]]


def test_only_the_clients_with_a_stuck_call_in_a_shared_batch_get_the_error(fleet):
    fleet[1].settings.pipeline_order = "relaxed"
    with no_commits(fleet, 1, 3):
        served, stuck = (start(fleet, f"INCR {A}", f"INCR {key}") for key in (B, D))
        fleet.settle()
        assert served.replies() == [1, 1]
        assert replies_at_the_limit(fleet, served, stuck) == [[], UNKNOWN]
    assert (served.closed, stuck.closed) == (False, True)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [2, 1], ids=["at the leader", "forwarded"])
def test_a_write_that_is_never_applied_has_an_unknown_outcome(fleet, node):
    with no_commits(fleet, 2, 1):
        client = start(fleet, f"INCR {B}", node=node)
        assert replies_at_the_limit(fleet, client) == [UNKNOWN]
    fleet[2].node.shards[1].shard.raft.leader.commit()
    fleet.pass_time(1000)
    assert run(fleet, f"INCR {B}") == [2]


def lose_answers(fleet, duration_ms):
    """Reset the links between nodes 1 and 2 every second, before node 2 reads any request."""
    with mock.patch.object(RequestHandler, "on_request"):
        for _ in range(duration_ms // 1000):
            fleet.pass_time(1000)
            fleet.cut_between(1, 2)
            fleet.heal()


@pytest.mark.slow
@pytest.mark.parametrize(
    "lines", [[f"GET {B}"], [f"INCR {B}"], [f"SET {B} {'1' * 5000}"], ["MULTI", f"INCR {B}", "EXEC"]],
    ids=["read", "batched write", "large write", "transaction"],
)  # fmt: skip
def test_a_request_is_retried_only_until_the_limit(lines):
    fleet = sharded_fleet("remote", node_stall_timeout=STALL_MS)
    client = start(fleet, *lines)
    lose_answers(fleet, LIMIT_MS)
    assert set(client.replies()) <= {b"OK", b"QUEUED"}
    lose_answers(fleet, 4000)
    assert client.replies() == NOT_RUN
    client.ask(f"INCR {B}")
    lose_answers(fleet, 3000)
    fleet.pass_time(1000)
    assert client.replies() == [1]
    client.ask(f"BLPOP {C} 0")
    fleet.pass_time(LIMIT_MS)
    assert not fleet[1].node.retries._retried


@pytest.mark.slow
def test_a_blocking_command_is_retried_for_as_long_as_it_may_wait(fleet):
    client = start(fleet, f"BLPOP {B} 0")
    lose_answers(fleet, 2 * LIMIT_MS)
    run(fleet, f"RPUSH {B} job", node=2)
    fleet.pass_time(1000)
    assert client.replies() == [[B.encode(), b"job"]]


@pytest.mark.slow
@pytest.mark.parametrize("lines", [[f"INCR {B}"], ["MULTI", f"INCR {B}", "EXEC"]], ids=["write", "transaction"])
def test_the_attempts_of_the_clients_own_node_count_towards_the_limit(monkeypatch, lines):
    fleet = Fleet(node_stall_timeout=STALL_MS)
    fleet.elect()
    shard, *others = (world.node.shards[0].shard for world in fleet.worlds.values())
    for each in others:
        monkeypatch.setattr(each.raft._amnesia, "may_campaign", lambda _: False)

    client, propose = start(fleet, *lines), shard.propose

    def step_down(*args, **options):
        if not client.session.segments:
            return propose(*args, **options)
        shard.raft.step_down()
        return []

    with mock.patch.object(shard, "propose", step_down):
        fleet.pass_time(LIMIT_MS + 4000)
    assert client.replies()[-1] == ReplyError(NOT_PROPOSED)
    fleet.pass_time(3000)
    assert run(fleet, f"INCR {B}") == [1]


@pytest.mark.slow
@pytest.mark.parametrize("line", [f"MSET {A} 1 {B} 1", f"MGET {A} {B}", SCRIPT], ids=["write", "read", "script"])
def test_a_cross_shard_operation_is_submitted_again_only_until_the_limit(line):
    fleet, on_submit = sharded_fleet("remote", node_stall_timeout=STALL_MS), Participant._on_submit
    client = start(fleet, line)
    with mock.patch.object(Participant, "_on_submit", lambda self, *args: self._node.id == 2 or on_submit(self, *args)):
        lose_answers(fleet, LIMIT_MS - 1000)
        assert client.replies() == []
        lose_answers(fleet, 4000)
    assert client.replies() == NOT_RUN
    fleet.pass_time(1000)
    assert run(fleet, f"MGET {A} {B}") == [[None, None]]


@pytest.mark.slow
def test_a_paused_write_survives_two_failures_far_apart(fleet):
    run(fleet, f"CLIENT PAUSE {LIMIT_MS + 3000} WRITE", node=2)
    client = start(fleet, f"INCR {B}")
    for wait_ms in (500, LIMIT_MS + 1000):
        fleet.pass_time(wait_ms)
        fleet.cut_between(1, 2)
        fleet.heal()
    fleet.pass_time(3000)
    assert client.replies() == [1]


@pytest.mark.slow
@pytest.mark.parametrize("recovers", [False, True])
@pytest.mark.parametrize(
    ("words", "reply"),
    [(("FLUSHDB",), b"OK"), (("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() end)"), b"l")],
)
def test_a_scattered_write_that_has_begun_is_never_reported_as_not_run(words, reply, recovers):
    fleet = sharded_fleet("remote", node_stall_timeout=STALL_MS, auto_rebalance=False, redirect="moved")
    node, client, tick_all = fleet[1].node, fleet[1].connect(), fleet.tick_all

    def cut_destination_when_frozen():
        tick_all()
        if node.slot_map.is_any_frozen() and not fleet.cuts:
            fleet.cut(2)

    with no_commits(fleet, 1, 0), mock.patch.object(fleet, "tick_all", cut_destination_when_frozen):
        client.send(hiredis.pack_command(words))
        fleet.settle()
        node.network.proposals.propose(MoveSlots(((16000, 16010),), 2), lambda _: None)
        fleet.pass_time(1000)
    assert node.slot_map.is_any_frozen()
    node.shards[0].shard.raft.leader.commit()
    node.shards[0].activate()
    fleet.pass_time(1000)
    assert client.replies() == []
    if recovers:
        fleet.heal()
    fleet.pass_time(LIMIT_MS)
    assert client.replies() == ([reply] if recovers else UNKNOWN)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("layout", ["replicated", "remote"])
@pytest.mark.parametrize("node", [1, 3])
@pytest.mark.parametrize("is_frozen_first", [False, True])
def test_a_frozen_slot_does_not_delay_wait(layout, node, is_frozen_first):
    fleet = sharded_fleet(layout, auto_rebalance=False)
    client = start(fleet, f"SET {D} 1", *[] if is_frozen_first else ["WAIT 5 3000"], node=node)
    tick_all = fleet.tick_all
    with ExitStack() as stack:

        def stop_when_frozen():
            tick_all()
            if fleet[1].node.slot_map.is_any_frozen() and not isinstance(MigrationManager.step, mock.Mock):
                stack.enter_context(mock.patch.multiple(MigrationManager, step=mock.Mock(), tick=mock.Mock()))

        stack.enter_context(mock.patch.object(fleet, "tick_all", stop_when_frozen))
        fleet[1].node.network.proposals.propose(MoveSlots(((16000, 16010),), 2), lambda _: None)
        fleet.pass_time(1000)
        if is_frozen_first:
            client.ask("WAIT 5 2000")
        fleet.pass_time(2000 + 4 * RAFT_TICK_MS)
    assert fleet[1].node.slot_map.is_any_frozen()
    assert client.replies()[-1:] == [2 if layout == "replicated" else 0]


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["OFF", "SKIP"])
@pytest.mark.parametrize("line", [f"INCR {B}", f"MSET {A} 1 {B} 1", "FUNCTION FLUSH"])
@pytest.mark.parametrize("node", [2, 1], ids=["at the leader", "forwarded"])
def test_a_client_that_wants_no_reply_gets_no_error(fleet, mode, line, node):
    with no_commits(fleet, 2, 1):
        client = start(fleet, f"CLIENT REPLY {mode}", line, node=node)
        fleet.pass_time(MIN_LEADER_WAIT_MS + LIMIT_MS + 1000)
    assert client.replies() == []


def test_wait_follows_a_write_into_the_shard_that_it_has_moved_to():
    fleet = fleet_of_two_shards()
    fleet.kill(3)
    client = start(fleet, "SET a 1")
    fleet[1].node.network.proposals.propose(MoveSlots(((8192, 16383),), 1), lambda _: None)
    finish_moves(fleet)
    client.ask("WAIT 2 100")
    fleet.pass_time(500)
    assert client.replies() == [b"OK", 1]


def test_wait_follows_a_write_whose_slot_has_left_and_returned():
    fleet = fleet_of_two_shards()
    client = start(fleet, "SET a 1")
    fleet.pass_time(500)
    fleet.kill(3)  # it has the write, but not the copy that the shard now holds
    for shard in (1, 2):
        fleet[1].node.network.proposals.propose(MoveSlots(((15000, 16383),), shard), lambda _: None)
        finish_moves(fleet)
    client.ask("WAIT 2 100")
    fleet.pass_time(500)
    assert client.replies() == [b"OK", 1]


@pytest.mark.slow
def test_wait_is_held_until_its_node_has_created_all_shards():
    fleet, clients = Fleet(world=OneShardWorld, auto_rebalance=False), []
    fleet.elect()
    know_each_other(fleet)
    fleet.cut(3)
    run(fleet, "REDRAFT SPLIT 1")
    finish_moves(fleet)
    fleet[1].node.network.proposals.propose(MoveSlots(((0, 8191),), 2), lambda _: None)
    finish_moves(fleet)
    fleet.heal()
    tick_all = fleet.tick_all

    def ask_in_each_tick():
        if len(clients) < 40:
            clients.append(start(fleet, "WAIT 1 100", node=3))
        tick_all()

    with mock.patch.object(fleet, "tick_all", ask_in_each_tick):
        fleet.pass_time(2000)
    assert all(each.replies() in ([1], [2]) for each in clients)


@pytest.mark.slow
def test_migrations_do_not_extend_the_timeout_of_wait():
    fleet = sharded_fleet(auto_rebalance=False)
    client = start(fleet, f"SET {A} 1", "WAIT 5 2500")
    for slot in range(16000, 16003):
        fleet[1].node.network.proposals.propose(MoveSlots(((slot, slot),), 2), lambda _: None)
        fleet.pass_time(1000)
    assert client.replies() == [b"OK", 2]


@pytest.mark.slow
@pytest.mark.parametrize(("node", "shard"), [(1, 3), (2, 1)], ids=["source", "destination"])
def test_a_migration_outlasts_a_leader_that_applies_nothing(node, shard):
    fleet = sharded_fleet(node_stall_timeout=STALL_MS, auto_rebalance=False)
    slot = key_slot(D.encode())
    run(fleet, f"SET {D} 1")
    with no_commits(fleet, node, shard):
        fleet[1].node.network.proposals.propose(MoveSlots(((slot, slot),), 2), lambda _: None)
        fleet.pass_time(LIMIT_MS + 1000)
    fleet[node].node.shards[shard].shard.raft.leader.commit()
    fleet.pass_time(3000)
    assert (fleet[1].node.slot_map.owners[slot], run(fleet, f"INCR {D}")) == (1, [2])
