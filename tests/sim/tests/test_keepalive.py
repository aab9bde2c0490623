"""A stalled leader keeps leadership. A dead or unreachable one loses it."""

from __future__ import annotations

from typing import Any

import pytest

from redraft.ids import METADATA_GROUP
from redraft.raft.status import Role
from sim.machines.clocks import SimClock
from sim.machines.events import MS, SECOND, Events
from sim.machines.machine import Machine, Speeds
from sim.machines.wires import HUGE_WORD
from sim.runs.cluster import Cluster
from sim.workloads.single_request import SingleRequest

ELECTION_MS = 500
SLOW = Speeds(fsync_ns=(2 * SECOND, 2 * SECOND))


@pytest.fixture(autouse=True, params=["awake", "resting"])
def is_quiesced(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> bool:
    """Run each test with active groups and with groups that quiesce quickly."""
    monkeypatch.setattr("sim.machines.machine.FIRST_QUIESCE_TICKS", (5 if request.param == "resting" else 1 << 30,))
    return bool(request.param == "resting")


@pytest.fixture
def _no_slow_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a slow leader from transferring its leadership, so that only an election could end it."""
    monkeypatch.setattr("redraft.node.peers.slow_nodes.Comparison.suspect", lambda _: None)


class Group:
    """Three machines with an elected leader."""

    def __init__(self, **settings: Any) -> None:
        settings = {"heartbeat_interval": 50, "election_timeout": ELECTION_MS, **settings}
        self.cluster = Cluster(3, settings=settings)
        self.cluster.start()
        self.cluster.run(4 * SECOND)
        leader = self.cluster.leader()
        assert leader is not None
        assert leader.node.shards[0].is_effective_leader()
        self.leader = leader
        self.followers = [machine for machine in self.cluster.machines.values() if machine is not leader]
        self.term = leader.node.shards[0].shard.raft.term
        self.replies: list[Any] = []

    def ask(self, machine: Machine, *command: Any) -> None:
        SingleRequest(self.cluster, machine, command, self.replies.append)

    def ask_all(self) -> None:
        """Send a write and a read to every node."""
        for machine in self.cluster.machines.values():
            self.ask(machine, "SET", "k", "v")
            self.ask(machine, "GET", "k")

    def stall(self, *machines: Machine, seconds: float) -> None:
        """Stall the machines for the given time."""
        for machine in machines:
            machine.stall()
        self.cluster.run(int(seconds * SECOND))
        for machine in machines:
            machine.resume()

    def leads_still(self) -> bool:
        """Whether leadership has not changed."""
        terms = {machine.node.shards[0].shard.raft.term for machine in self.cluster.machines.values()}
        return self.leader.node.shards[0].shard.raft.role is Role.LEADER and terms == {self.term}


@pytest.mark.slow(quick_cases=1)
def test_a_leader_stalled_for_ten_seconds_stays_leader_and_answers_all_clients() -> None:
    group = Group()
    group.ask_all()
    group.stall(group.leader, seconds=10)
    group.cluster.run(SECOND)
    assert group.leads_still()
    assert group.replies.count(b"OK") == 3
    assert len(group.replies) == 6
    assert set(group.replies) <= {b"OK", b"v", None}


@pytest.mark.slow
def test_a_leader_with_stalled_followers_stays_leader_and_rejects_nothing() -> None:
    group = Group()
    group.cluster.run(100 * MS)
    group.ask(group.leader, "SET", "k", "v")
    group.stall(*group.followers, seconds=3)
    group.ask_all()
    group.stall(*group.followers, seconds=10)
    group.cluster.run(SECOND)
    assert group.leads_still()
    assert group.replies.count(b"OK") == 4
    assert len(group.replies) == 7
    assert set(group.replies) <= {b"OK", b"v", None}


@pytest.mark.slow
@pytest.mark.parametrize("phase_ms", range(0, 150, 30))
def test_a_stall_right_after_sleep_is_reported_in_time(phase_ms: int) -> None:
    """The cluster is idle, so all nodes sleep through most Raft ticks."""
    group = Group()
    group.cluster.run(5 * SECOND + phase_ms * MS)
    assert all(machine.node.timing.quiescence.ticks_to_deadline() > 1 for machine in group.cluster.machines.values())
    group.stall(group.leader, seconds=3)
    group.cluster.run(5 * SECOND + phase_ms * MS)
    group.stall(*group.followers, seconds=3)
    group.cluster.run(SECOND)
    assert group.leads_still()


@pytest.mark.slow(quick_cases=1)
def test_a_command_that_stalls_all_nodes_causes_no_leader_change() -> None:
    group = Group()
    group.ask_all()
    group.stall(*group.cluster.machines.values(), seconds=12)
    group.cluster.run(SECOND)
    assert group.leads_still()
    assert group.replies.count(b"OK") == 3


@pytest.mark.slow
@pytest.mark.usefixtures("_no_slow_nodes")
@pytest.mark.parametrize("inline", [True, False])
def test_two_second_fsyncs_cause_no_election(inline: bool) -> None:
    group = Group()
    for machine in group.cluster.machines.values():
        machine.syncs_inline, machine.speeds = inline, SLOW
    if inline:
        # Otherwise all nodes would stall together and no election timer would advance.
        for machine in group.followers:
            machine.speeds = Speeds()
    for _ in range(3):
        group.ask_all()
        group.cluster.run(1500 * MS)
    group.cluster.run(15 * SECOND)
    assert group.leads_still()
    assert group.replies.count(b"OK") == 9


@pytest.mark.slow(quick_cases=1)
def test_reads_do_not_wait_for_an_fsync_in_a_thread() -> None:
    group = Group()
    for machine in group.cluster.machines.values():
        machine.syncs_inline, machine.speeds = False, SLOW
    group.ask(group.leader, "SET", "k", "v")
    group.cluster.run(1500 * MS)
    group.ask(group.leader, "GET", "k")
    group.cluster.run(20 * MS)
    assert group.replies == [None]


@pytest.mark.slow(quick_cases=1)
def test_a_leader_stalled_beyond_the_timeout_loses_leadership() -> None:
    group = Group(node_stall_timeout=5000)
    group.leader.stall()
    group.cluster.run(4900 * MS)
    assert group.cluster.leader() is group.leader
    group.cluster.run(3 * ELECTION_MS * MS)
    assert group.cluster.leader() in group.followers


@pytest.mark.slow
@pytest.mark.usefixtures("_no_slow_nodes")
def test_a_leader_with_a_hung_disk_loses_leadership_after_the_timeout() -> None:
    group = Group(node_stall_timeout=5000)
    for machine in group.cluster.machines.values():
        machine.syncs_inline = False
    group.leader.speeds = Speeds(fsync_ns=(100 * SECOND, 100 * SECOND))
    group.ask(group.leader, "SET", "k", "v")
    group.cluster.run(4900 * MS)
    assert group.leads_still()
    group.cluster.run(4 * ELECTION_MS * MS)
    assert group.cluster.leader() in group.followers


def test_a_dead_leader_is_detected_after_an_election_timeout() -> None:
    group = Group()
    group.leader.kill()
    group.cluster.run(3 * ELECTION_MS * MS)
    assert group.cluster.leader() in group.followers


@pytest.mark.slow(quick_cases=1)
def test_an_isolated_leader_steps_down_despite_intermittent_stalls() -> None:
    group = Group()
    for follower in group.followers:
        group.cluster.cut(group.leader.number, follower.number)
    for _ in range(6):
        group.stall(group.leader, seconds=0.2)
        group.cluster.run(300 * MS)
    assert group.leader.node.shards[0].shard.raft.role is not Role.LEADER
    assert group.cluster.leader() in group.followers


@pytest.mark.slow(quick_cases=1)
def test_keepalives_alone_do_not_sustain_leadership() -> None:
    """The leader's links silently drop data. Its intermittent stalls must not postpone the election forever."""
    group = Group()
    for link in group.leader.keeper.links.values():
        assert link.connection is not None
        link.connection.wires[0]._cut = True
    for _ in range(10):
        group.stall(group.leader, seconds=0.4)
        group.cluster.run(60 * MS)
    group.cluster.run(3 * ELECTION_MS * MS)
    assert group.cluster.leader() in group.followers


@pytest.mark.slow
def test_a_slow_value_transfer_causes_no_leader_change() -> None:
    """The value occupies each link for four seconds and each disk for three, delaying heartbeats."""
    group = Group(max_uncommitted_bytes=1 << 20)
    network = group.cluster.network
    for machine in group.cluster.machines.values():
        machine.speeds = Speeds(byte_ns=30_000)
    network.byte_ns = 40_000
    group.ask(group.leader, "SET", "large", "x" * 100_000)
    group.cluster.run(4 * SECOND)
    for number in range(20):
        group.ask(group.followers[0], "SET", number, number)
        group.cluster.run(500 * MS)
    group.cluster.run(10 * SECOND)
    assert group.leads_still()
    assert group.replies == [b"OK"] * 21


def test_keepalives_keep_their_interval_when_the_main_thread_clock_is_ahead() -> None:
    """Otherwise keepalives would loop forever at one instant."""
    clock = SimClock(Events(), rate_ppm=0, wall_offset_ms=0)
    clock.spend(SECOND)
    assert clock.outside_true_ns(50 * MS) == 50 * MS


@pytest.mark.slow
@pytest.mark.parametrize("senders", [1, 2])
def test_leadership_is_stable_while_all_live_followers_forward_huge_values(senders: int) -> None:
    """Heartbeat responses are queued behind the values for three seconds."""
    group = Group()
    network = group.cluster.network
    network.huge_word_ns, network.huge_until_ns = 30 * MS, 60 * SECOND
    for follower in group.followers[senders:]:
        follower.kill()
    for follower in group.followers[:senders]:
        group.ask(follower, "SET", "huge", HUGE_WORD.decode() * 100)
    group.cluster.run(2 * SECOND)
    assert group.leads_still()
    assert not group.replies
    network.huge_until_ns = 0
    group.cluster.run(3 * SECOND)
    assert group.leads_still()
    assert group.replies == [b"OK"] * senders


@pytest.mark.slow
def test_a_leader_stalled_at_the_end_of_its_tick_stays_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """The simulator must not report progress before the five-second tick has ended in true time."""
    group = Group()
    spent = [5 * SECOND]
    end_tick = group.leader._end_tick

    def slow_end() -> None:

        group.leader.clock.spend(spent.pop() if spent else 0)
        end_tick()

    group.ask_all()
    group.cluster.run(5 * MS)
    monkeypatch.setattr(group.leader, "_end_tick", slow_end)
    group.ask_all()
    group.cluster.run(7 * SECOND)
    assert not spent
    assert group.leads_still()


@pytest.mark.slow(quick_cases=1)
def test_sleep_after_a_slow_tick_is_not_reported_as_a_stall(monkeypatch: pytest.MonkeyPatch) -> None:
    """The delayed progress report must preserve the node's planned sleep time."""
    group = Group()
    group.cluster.run(5 * SECOND)
    machine = group.leader
    node, end_tick = machine.node, machine._end_tick
    assert node.timing.quiescence.ticks_to_deadline() > 1

    def slow_end() -> None:

        machine.clock.spend(MS)
        end_tick()

    monkeypatch.setattr(group.leader, "_end_tick", slow_end)
    for _ in range(200):
        group.cluster.run(10 * MS)
        assert not node.network.liveness.shared_status.keepalive_for(
            group.followers[0].id, machine.clock.outside_ns()
        ).explains_silence


@pytest.mark.slow
def test_idle_nodes_synchronize_their_pings(is_quiesced: bool) -> None:
    """Each node then wakes once for all pings. In active groups, pings are sent with heartbeats."""
    group = Group()
    group.stall(group.followers[0], seconds=0.2)
    group.cluster.run(10 * SECOND)
    fences = [machine.node.network.fencing for machine in group.cluster.machines.values()]
    beats_ns: list[list[int]] = [[] for _ in fences]
    for _ in range(400):
        before = [fencing.pinged_at for fencing in fences]
        group.cluster.run(5 * MS)
        for fencing, at, found in zip(fences, before, beats_ns, strict=True):
            found += [group.cluster.events.now_ns] * (fencing.pinged_at != at)
    assert all(4 <= len(found) <= 5 for found in beats_ns)
    assert all(
        min(abs(beats_ns[0][1] - each) for each in found) <= (60 if is_quiesced else 160) * MS for found in beats_ns
    )


@pytest.mark.slow
def test_a_slow_value_transfer_causes_no_leader_change_in_other_groups() -> None:
    """The metadata group's followers share the link and receive no complete frame for four seconds."""
    group = Group(max_uncommitted_bytes=1 << 20)
    group.cluster.run(10 * SECOND)
    leader = group.cluster.leader(METADATA_GROUP)
    assert leader is not None
    if leader is not group.leader:
        group.ask(group.leader, "REDRAFT", "TRANSFER", leader.id)
        group.cluster.run(10 * SECOND)
    terms = [raft.term for _, raft in leader.rafts()]
    group.cluster.network.byte_ns = 40_000
    group.ask(leader, "SET", "large", "x" * 100_000)
    for _ in range(100):
        group.cluster.run(100 * MS)
        assert not any(machine.node.timing.quiescence._silent for machine in group.cluster.machines.values())
    assert {*group.replies} == {b"OK"}
    assert [raft.term for _, raft in leader.rafts()] == terms
