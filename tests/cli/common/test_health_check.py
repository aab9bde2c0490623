"""How `redraft health` and `redraft status` interpret node replies, one fault at a time."""

from __future__ import annotations

from typing import Any

import pytest

from redraft.cli.common.client import NodeClient, RefusedError
from redraft.cli.common.health_check import NO_LEADER, check_cluster, check_node, shard_rows
from redraft.errors import EXIT_UNREACHABLE, UserError

ADDRESSES = {1: "10.0.0.1:6379", 2: "10.0.0.2:6379", 3: "10.0.0.3:6379"}


class Cluster:
    """Replies of three healthy nodes, led by the first. Each test alters some of them."""

    def __init__(self) -> None:
        self.leads = True
        self.says: dict[int, dict[str, Any]] = {
            node: {
                "cluster-id": "c", "node-id": node, "leader-id": 1, "term": 2, "commit-index": 5000,
                "applied-index": 5000, "last-index": 5000, "version": "0.1.0", "clock-offset-ms": 3, "forgotten": "",
                "disk-free-percent": 50,
            }
            for node in ADDRESSES
        }  # fmt: skip
        self.shards = {1: 1}
        """The leader of each shard."""
        self.held_elsewhere: set[int] = set()
        """The shards that each node has no replica of; it holds all others."""
        self.lacks: dict[tuple[int, int], int] = {}
        """Replication lag in entries, by node and shard."""
        self.reported_lags: dict[tuple[int, int], int] = {}
        """The lag in the shards that a node leads, by that node and the lagging member."""
        self.has_just_started: set[int] = set()
        """The nodes that do not know a leader yet."""
        self.first_release: set[int] = set()
        """The nodes that lack REDRAFT VIEW and SHARDS."""
        self.silent: dict[int, UserError] = {}
        self.members: dict[int, dict[str, Any]] = {
            node: {
                "id": node, "address": address, "role": "leader" if node == 1 else "voter", "match-index": 7, "lag": 0,
                "state": "replicate", "reachable": 1, "snapshot": "", "forgetful": 0,
            }
            for node, address in ADDRESSES.items()
        }  # fmt: skip

    def node(self, number: int) -> Any:
        if number in self.silent:
            raise self.silent[number]
        return _Node(self, number)

    def look(self) -> tuple[str, list[str]]:
        by_address = {address: node for node, address in ADDRESSES.items()}
        found = check_cluster(self.node(1), lambda address: self.node(by_address[address]))
        assert [row["id"] for row in found.nodes] == [1, 2, 3]
        assert "\n" not in found.status_line()
        return found.state, found.problems


class _Node(NodeClient):
    def __init__(self, cluster: Cluster, number: int) -> None:
        self._cluster, self._number = cluster, number

    def __call__(self, *words: str) -> Any:
        if words == ("REDRAFT", "STATUS"):
            output = self._cluster.says[self._number]
            return _flat(output if self._cluster.leads else {**output, "leader-id": 0})
        if self._number in self._cluster.first_release or words[1] in ("REPORT", "OVERVIEW"):
            return self._as_first_release(words[1])
        if words == ("REDRAFT", "SHARDS"):
            leaders = self._cluster.shards.items()
            elsewhere = self._cluster.held_elsewhere
            found = {shard: None if shard in elsewhere else 5000 for shard in self._cluster.shards}
            found = {
                shard: applied and applied - self._cluster.lacks.get((self._number, shard), 0)
                for shard, applied in found.items()
            }
            return [
                [
                    b"id", shard, b"leader-id", leader, b"replicas", [*ADDRESSES], b"commit-index", found[shard] or 0,
                    b"applied-index", found[shard], b"slots", b"", b"term", 2, b"keys", 0,
                ]
                for shard, leader in leaders
            ]  # fmt: skip
        assert words == ("REDRAFT", "VIEW")
        knows_leader = self._cluster.leads and self._number not in self._cluster.has_just_started
        hides = {} if knows_leader else {"role": "voter", "lag": None}
        hides |= {} if self._number == 1 else {"snapshot": ""}  # only the sender reports one
        lags = self._cluster.reported_lags
        return [
            _flat({**member, "lag": lags.get((self._number, node), member["lag"]), **hides})
            for node, member in self._cluster.members.items()
        ]

    def _as_first_release(self, subcommand: str) -> Any:
        if subcommand == "TABLE":
            return [b"nodes", [_flat({"id": node, "address": at}) for node, at in ADDRESSES.items()], b"shards", []]
        if subcommand == "MEMBERS":
            assert (self._number, self._cluster.leads) == (1, True), "a follower would forward it, and might block"
            return [_flat(member)[:-2] for member in self._cluster.members.values()]
        raise RefusedError(f"ERR unknown subcommand '{subcommand}'. Try REDRAFT HELP.")

    def close(self) -> None:
        pass


def _flat(fields: dict[str, Any]) -> list[Any]:
    return [
        each if isinstance(each, int) or each is None else str(each).encode()
        for pair in fields.items()
        for each in pair
    ]


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


def test_figures_that_no_node_reports_are_unknown(cluster: Cluster) -> None:
    cluster.shards, cluster.held_elsewhere = {1: 1, 2: 3}, {2}
    cluster.silent[3] = UserError("refused", exit_code=EXIT_UNREACHABLE)
    by_address = {address: node for node, address in ADDRESSES.items()}
    access = cluster.node(1), lambda address: cluster.node(by_address[address])
    assert [shard["commit-index"] for shard in shard_rows(*access)] == [5000, None]
    rows = check_cluster(*access).nodes
    assert [(row["last-index"], row["shards-led"]) for row in rows] == [(5000, 1), (5000, 0), (None, None)]


def test_the_last_shard_after_merges_needs_its_own_leader(cluster: Cluster) -> None:
    cluster.shards = {2: 3}
    assert cluster.look() == ("well", [])
    cluster.shards = {2: 0}
    assert cluster.look()[1][0].startswith("no node leads shard 2")


def test_a_healthy_cluster_has_no_findings(cluster: Cluster) -> None:
    assert cluster.look() == ("well", [])


@pytest.mark.parametrize(
    ("says", "member", "problems"),
    [
        ({"clock-offset-ms": -1500}, {}, "the clock of node 2 at 10.0.0.2:6379 is 1500 ms behind"),
        ({"disk-full": 1}, {}, "the disk of node 2 at 10.0.0.2:6379 is nearly full: 50 % free"),
        ({"out-of-memory": 1}, {},
         "node 2 at 10.0.0.2:6379 is nearly out of memory, so its shards refuse writes that add data"),
        ({"disk-free-percent": 9}, {}, "the disk of node 2 at 10.0.0.2:6379 is nearly full: 9 % free"),
        ({}, {"snapshot": "5/9"}, "node 2 at 10.0.0.2:6379 is behind: it is being sent a snapshot (5/9 bytes)"),
        ({}, {"forgetful": 1}, "node 2 at 10.0.0.2:6379 has lost Raft state (it is catching up)"),
        ({"forgotten": "all"}, {"lag": 5000}, "node 2 at 10.0.0.2:6379 has lost Raft state (all)"),
        ({}, {"reachable": 0}, "node 2 at 10.0.0.2:6379 is up, but its leader cannot reach it"),
        ({"archive-trouble": "no space"}, {}, "node 2 at 10.0.0.2:6379 cannot archive the log: no space"),
        (
            {"archive-status": "standby"}, {},
            "the log is not archived: the metadata leader has no archive-log; set it on all nodes",
        ),
        ({"cluster-id": "d"}, {},
         "node 2 at 10.0.0.2:6379 is missing: the process at that address is of another cluster"),
        ({"node-id": 9}, {}, "node 2 at 10.0.0.2:6379 is missing: the process at that address is node 9"),
    ],
)  # fmt: skip
def test_a_single_fault_is_reported(
    cluster: Cluster, says: dict[str, Any], member: dict[str, Any], problems: str
) -> None:
    cluster.says[2] |= says
    cluster.members[2] |= member
    assert cluster.look() == ("degraded", [problems])


def test_a_single_node_can_be_checked(cluster: Cluster) -> None:
    cluster.silent[1] = UserError("10.0.0.2:6379 does not answer: timed out", exit_code=EXIT_UNREACHABLE)
    found = check_node(cluster.node(2))
    assert (found.state, found.problems, found.status_line()) == ("well", [], "well: node 2 answers")
    cluster.says[2]["disk-free-percent"] = 1
    assert check_node(cluster.node(2)).status_line() == (
        "degraded: the disk of node 2 at 10.0.0.2:6379 is nearly full: 1 % free"
    )


def test_only_a_long_undecided_transaction_is_a_warning(cluster: Cluster) -> None:
    cluster.says[2]["oldest-undecided-ms"] = 2000
    assert not check_node(cluster.node(2)).warnings
    cluster.says[2]["oldest-undecided-ms"] = 12_000
    assert "warning: node 2 has had a cross-shard transaction undecided" in check_node(cluster.node(2)).status_line()


def test_a_shard_whose_leader_has_halted_is_unavailable(cluster: Cluster) -> None:
    for status in cluster.says.values():
        status["halted-shards"] = "1"
    state, problems = cluster.look()
    assert state == NO_LEADER
    assert problems[0].startswith("no node leads shard 1")


def test_an_unresponsive_node_is_reported(cluster: Cluster) -> None:
    cluster.silent[3] = UserError("no node answers at 10.0.0.3:6379: Connection refused", EXIT_UNREACHABLE)
    assert cluster.look() == ("degraded", ["node 3 at 10.0.0.3:6379 does not answer (Connection refused)"])


def test_a_node_with_another_password_is_not_reported_as_down(cluster: Cluster) -> None:
    cluster.silent[3] = RefusedError("WRONGPASS invalid password")
    output = "node 3 at 10.0.0.3:6379 rejected the status query (WRONGPASS invalid password)"
    assert cluster.look() == ("degraded", [output])


def test_a_missing_leader_is_reported(cluster: Cluster) -> None:
    cluster.leads = False
    state, problems = cluster.look()
    assert state == "no leader"
    assert problems[0].startswith("no node leads, although a majority is reachable")
    for node in (2, 3):
        cluster.silent[node] = UserError("no node answers: timed out", EXIT_UNREACHABLE)
    state, problems = cluster.look()
    assert (state, problems[0], len(problems)) == ("no leader", "there is no majority: 1 of 3 voters answer", 3)


def test_a_newly_started_node_need_not_know_the_leader(cluster: Cluster) -> None:
    """A monitor that queries this node must not report the cluster as down."""
    cluster.members[1]["role"], cluster.members[2]["role"] = "voter", "leader"
    cluster.has_just_started = {1}
    assert cluster.look() == ("well", [])


@pytest.mark.parametrize("shards", [{2: 1}, {1: 1, 2: 3, 3: 2}])
def test_lag_in_any_shard_is_reported(cluster: Cluster, shards: dict[int, int]) -> None:
    """A rolling restart that waits for `well` must wait until every replica of every shard has caught up."""
    cluster.shards = shards
    cluster.lacks[2, 2] = 1001
    assert cluster.look() == ("degraded", ["node 2 at 10.0.0.2:6379 is behind by 1001 entries"])


def test_one_leaderless_shard_among_several_is_reported(cluster: Cluster) -> None:
    """That shard's keys are unavailable, even if all others are served."""
    cluster.shards = {1: 1, 2: 3, 3: 2}
    assert cluster.look() == ("well", [])
    cluster.silent[3] = RefusedError("WRONGPASS invalid password")
    assert cluster.look()[0] == "degraded", "what it leads it does not tell"
    cluster.silent[3] = UserError("no node answers: timed out", EXIT_UNREACHABLE)
    state, problems = cluster.look()
    assert (state, len(problems)) == ("no leader", 2)
    assert problems[0].startswith("no node leads shard 2, although a majority is reachable: an election is in progress")
    cluster.silent[2] = cluster.silent[3]
    state, problems = cluster.look()
    assert (state, problems[0]) == ("no leader", "no node leads shards 2-3: no majority of the replicas answers")
    del cluster.silent[2]
    cluster.shards[3], cluster.held_elsewhere = 1, {2}
    assert cluster.look()[1][0] == "no node leads shard 2: no majority of the replicas answers"


@pytest.mark.parametrize("older", [{1}, {2, 3}, {1, 2}, {1, 2, 3}])
@pytest.mark.parametrize("asked", [1, 2])
def test_nodes_of_the_first_release_count_like_any_other(older: set[int], asked: int) -> None:
    cluster = Cluster()
    cluster.first_release = older
    by_address = {address: node for node, address in ADDRESSES.items()}
    found = check_cluster(cluster.node(asked), lambda address: cluster.node(by_address[address]))
    assert found.status_line() == "well: node 1 leads, all 3 nodes answer; survives 1 node failure"
    assert check_node(cluster.node(asked)).state == "well"
    cluster.leads = False
    cluster.silent = dict.fromkeys((2, 3), UserError("timed out", EXIT_UNREACHABLE))
    assert cluster.look()[1][0] == "there is no majority: 1 of 3 voters answer"


def test_nodes_that_refuse_the_query_are_not_a_lost_majority() -> None:
    cluster = Cluster()
    cluster.leads = False
    cluster.silent = dict.fromkeys((2, 3), RefusedError("WRONGPASS"))
    assert cluster.look()[1][0] == "no leader was found, but some running nodes refused the query"


def test_the_leader_of_another_cluster_is_not_the_leader() -> None:
    cluster = Cluster()
    cluster.members[1]["role"], cluster.members[2]["role"] = "voter", "leader"
    cluster.says[2]["cluster-id"] = "another"
    assert cluster.look()[0] == "no leader"


def test_a_non_member_is_degraded() -> None:
    cluster = Cluster()
    del cluster.members[3]
    assert check_node(cluster.node(3)).status_line().startswith("degraded: node 3 is not a member")


def test_the_lag_of_a_stopped_node_is_the_highest_that_any_shard_leader_reports() -> None:
    cluster = Cluster()
    cluster.shards = {1: 1, 2: 2}
    cluster.silent[3] = UserError("connection refused")
    cluster.reported_lags = {(1, 3): 10, (2, 3): 150}
    by_address = {address: node for node, address in ADDRESSES.items()}
    report = check_cluster(cluster.node(1), lambda address: cluster.node(by_address[address]))
    assert [row["lag"] for row in report.nodes] == [0, 0, 150]


def test_a_gateway_that_cannot_serve_is_not_well() -> None:
    cluster = Cluster()
    cluster.says[1]["gateway-problem"] = "no leader"
    assert cluster.look() == ("degraded", ["the queried gateway is not ready: no leader"])


def test_archiving_is_reported_to_stop_without_a_metadata_leader() -> None:
    cluster = Cluster()
    cluster.leads, cluster.members[1]["role"] = False, "voter"
    cluster.says[1]["archive-status"] = "standby"
    assert "the log is not archived: the metadata group has no leader" in cluster.look()[1]
