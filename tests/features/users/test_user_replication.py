"""Changes to users reach every node, survive restarts, and are never acknowledged in vain."""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest

from redraft.acl.user import hash_password
from redraft.config.settings import Settings
from redraft.features.users.replica import UserReplica
from redraft.ids import Index, NodeId
from redraft.node.transport.login import LOGIN, login_proof
from support.fleet import Fleet, deaf, say
from support.world import Client, World


def started(**settings: Any) -> Fleet:
    fleet = Fleet(**settings)
    fleet.elect()
    fleet.pass_time(2000)
    return fleet


@pytest.fixture
def fleet() -> Fleet:
    return started(cluster_secret="secret")


def run(fleet: Fleet, node: int, *lines: str) -> list[Any]:
    client = fleet[node].connect()
    client.ask(*lines)
    fleet.settle()
    fleet.pass_time(200)
    return client.replies()


def rules(world: World, name: bytes = b"app") -> bytes:
    user = world.node.users.get(name)
    return b"" if user is None else user.describe()


@pytest.mark.parametrize("node", [1, 2])
def test_a_change_holds_everywhere_when_it_is_acknowledged(fleet: Fleet, node: int) -> None:
    client = fleet[node].connect()
    with deaf(fleet[3].node.config.raft):
        client.ask("ACL SETUSER app on >hunter2 +get")
        for _ in range(20):
            fleet.tick_all()
            if replies := client.replies():
                break
        assert replies == [b"OK"]
        assert all(world.node.users.authenticate(b"app", b"hunter2") for world in fleet.worlds.values())
    assert run(fleet, node, "ACL DELUSER app app nobody", "ACL DELUSER app") == [1, 0]
    assert not any(map(rules, fleet.worlds.values()))


def test_waiting_requests_are_rerouted_only_after_the_users_follow_the_metadata(fleet: Fleet) -> None:
    node = fleet[2].node
    seen = set()
    node.slots_changed.subscribe(lambda: seen.add((bool(node.config.users.records), bool(rules(fleet[2])))))
    with mock.patch.object(UserReplica, "publish", lambda _, names, on_done: on_done()):  # only the log tells node 2
        assert run(fleet, 1, "ACL SETUSER app on") == [b"OK"]
    assert seen - {(False, False)} == {(True, True)}


def test_concurrent_changes_to_one_user_all_take_effect(fleet: Fleet) -> None:
    clients = [fleet[node].connect() for node in (1, 2, 3, 1, 2, 3)]
    for number, client in enumerate(clients):
        client.ask(f"ACL SETUSER app ~{number}")
    fleet.pass_time(200)
    assert [client.replies() for client in clients] == [[b"OK"]] * 6
    (text,) = set(map(rules, fleet.worlds.values()))
    assert {b"~%d" % number for number in range(6)} <= {*text.split()}


def test_the_log_has_only_hashes_and_effective_changes(fleet: Fleet) -> None:
    config = fleet[1].node.config
    index, version = config.raft.last_index, config.metadata.version
    for node in (1, 2, 3):
        assert run(fleet, node, "ACL SETUSER app on >hunter2", "ACL DELUSER nobody") == [b"OK", 0]
    assert "Syntax error" in str(run(fleet, 2, "ACL SETUSER app off nonsense"))
    assert (config.raft.last_index, config.metadata.version) == (index + 1, version)
    (entry,) = fleet[1].config_log.entries(Index(index + 1), Index(index + 2), 1 << 20)
    assert hash_password(b"hunter2") in entry.data
    assert b"hunter2" not in entry.data


def test_an_isolated_node_does_not_mistake_a_change_for_a_no_op() -> None:
    fleet = started()
    run(fleet, 1, "ACL SETUSER app off")
    fleet.cut(3)
    assert run(fleet, 1, "ACL SETUSER app on") == [b"OK"]
    client = fleet[3].connect()
    assert say(fleet, client, "ACL SETUSER app off") == []
    fleet.pass_time(5100)
    assert "the users were not changed" in str(client.replies())
    assert say(fleet, client, "ACL SETUSER app off") == []
    fleet.heal()
    fleet.pass_time(1000)
    assert client.replies() == [b"OK"]
    assert rules(fleet[1]).startswith(b"off")


def test_a_node_that_restarts_alone_keeps_the_last_change(fleet: Fleet) -> None:
    assert run(fleet, 1, "ACL SETUSER default off") == [b"OK"]
    for node in (1, 2, 3):
        fleet.kill(node)
    fleet.start(2)
    assert fleet[2].node.users.requires_auth


def test_a_returning_node_drops_logins_that_were_revoked_meanwhile(fleet: Fleet) -> None:
    fleet.cut(3)
    run(fleet, 1, "ACL SETUSER default off")
    client = fleet[3].connect()
    fleet.heal()
    fleet.settle()
    assert client.session.closed


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("shards", [1, 4])
def test_a_transaction_commits_its_changes_as_one_entry(node: int, shards: int) -> None:
    fleet = started(initial_shards=shards)
    index = fleet[1].node.config.raft.last_index
    queued = ("ACL SETUSER app on", "SET a 1", "ACL SETUSER old", "SET b 2", "ACL SETUSER app ~k", "ACL DELUSER old")
    replies = run(fleet, node, "MULTI", *queued, "EXEC", "GET a", "PING")
    assert replies == [b"OK", *[b"QUEUED"] * 6, [*[b"OK"] * 5, 1], b"1", b"PONG"]
    assert {(rules(each)[:5], rules(each, b"old")) for each in fleet.worlds.values()} == {(b"on ~k", b"")}
    assert fleet[1].node.config.raft.last_index == index + 1


def test_a_transaction_without_a_quorum_is_not_acknowledged(fleet: Fleet) -> None:
    client = fleet[2].connect()
    with deaf(fleet[1].node.config.raft), deaf(fleet[3].node.config.raft):
        say(fleet, client, "MULTI", "ACL SETUSER app on")
        client.ask("EXEC")
        fleet.pass_time(6000)
    assert (client.replies(), client.session.closed, rules(fleet[2])) == ([], True, b"")


def test_configured_users_are_replicated_and_not_revived() -> None:
    fleet = Fleet()
    fleet[2].settings = Settings(user="app on >hunter2")
    fleet.kill(2)
    fleet.start(2)
    fleet.elect()
    fleet.pass_time(2000)
    assert all(map(rules, fleet.worlds.values()))
    assert run(fleet, 1, "ACL DELUSER app") == [1]
    fleet.kill(2)
    fleet.start(2)
    fleet.pass_time(1000)
    assert not any(map(rules, fleet.worlds.values()))


def test_requirepass_is_local_until_the_default_user_has_a_replicated_password(fleet: Fleet) -> None:
    assert run(fleet, 2, "CONFIG SET requirepass one") == [b"OK"]
    assert [each.node.users.requires_auth for each in fleet.worlds.values()] == [False, True, False]
    assert "while requirepass is set" in str(run(fleet, 2, "AUTH one", "ACL SETUSER default nopass"))
    assert run(fleet, 2, "AUTH one", "ACL SETUSER default -keys", "CONFIG SET requirepass two") == [b"OK"] * 3
    assert {each.node.users.default.passwords for each in fleet.worlds.values()} == {(hash_password(b"two"),)}


def gated_client(world: World) -> Client:
    world.node.startup_gate.close()
    client = world.connect()
    world.node.startup_gate.hold(client.session)
    client.ask("ECHO hello")
    return client


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("rule", "reply"), [("off", "NOAUTH"), ("-echo", "NOPERM"), ("-keys", "hello")])
def test_a_restarted_node_learns_missed_changes_before_it_serves(fleet: Fleet, rule: str, reply: str) -> None:
    fleet.kill(3)
    run(fleet, 1, f"ACL SETUSER default {rule}")
    fleet.start(3)
    client = gated_client(fleet[3])
    fleet.pass_time(300)
    assert reply in str(client.replies())


def test_without_a_leader_a_member_serves_after_a_delay_but_a_joining_node_does_not(fleet: Fleet) -> None:
    for node in (1, 2, 3):
        fleet.kill(node)
    fleet.start(3)
    fleet.add(NodeId(4))
    fleet[4].settings.cluster_secret = b"secret"
    member, joining = gated_client(fleet[3]), gated_client(fleet[4])
    fleet.pass_time(1000)
    assert member.replies() == []
    fleet.pass_time(1000)
    assert member.replies() == [b"hello"]
    assert "LOADING" in str(joining.replies())


@pytest.mark.parametrize("secret", [b"", b"secret"])
def test_a_node_login_needs_the_key_and_a_fresh_nonce(secret: bytes) -> None:
    world = World(user="default off", cluster_secret=secret)
    client = world.connect()
    assert "WRONGPASS" in str(client(*LOGIN, login_proof(b"", client(*LOGIN))))
    assert "NOAUTH" in str(client("DBSIZE"))
    proof = login_proof(secret or world.node.user_service.logins.key(), client(*LOGIN))
    assert "WRONGPASS" in str(world.connect()(*LOGIN, proof))
    assert (client(*LOGIN, proof), client("DBSIZE")) == (b"OK", 0)
    assert "WRONGPASS" in str(client(*LOGIN, proof))


@pytest.mark.slow
def test_restricting_the_default_user_needs_a_peer_key(fleet: Fleet) -> None:
    keyless = started()
    assert run(keyless, 2, "ACL SETUSER app on") == [b"OK"]
    for rule in ("off", ">hunter2", "-flushall"):
        assert "needs cluster-secret" in str(run(keyless, 2, f"ACL SETUSER default {rule}"))
    run(fleet, 1, "ACL SETUSER default -flushall")
    assert "needs cluster-secret" in str(fleet[1].connect()("CONFIG", "SET", "cluster-secret", ""))


@pytest.mark.parametrize("line", ["PEER 7 id 2 1 00 x", "PROOF a b FRAMES c", "JOIN 127.0.0.1:1 a b"])
def test_a_protected_node_without_a_peer_key_accepts_no_nodes(line: str) -> None:
    client = World().connect()
    assert client("ACL", "SETUSER", "default", ">hunter2") == b"OK"
    assert "needs cluster-secret" in str(client("REDRAFT", *line.split()))
