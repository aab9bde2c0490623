"""Sessions and scripts have the permissions of their own user, and follow its changes."""

from __future__ import annotations

from hashlib import sha1

import pytest

from redraft.levels import USERS
from support.acl import CALL, Place, send
from support.processes import ReplyError

APP = "~ok* &ok* +@all"


@pytest.fixture(scope="module", params=Place.KINDS)
def shared(request: pytest.FixtureRequest) -> Place:
    return Place(request.param)


@pytest.fixture
def place(shared: Place) -> Place:
    shared.set_users()
    shared.set_users(app=APP, root="~* &* +@all")
    shared.run(shared.admin, "FLUSHALL", "ACL LOG RESET")
    return shared


def are_errors(replies: list[object]) -> list[bool]:
    return [isinstance(reply, ReplyError) for reply in replies]


@pytest.mark.slow(quick_cases=1)
def test_deleting_a_user_closes_only_its_connections(place: Place) -> None:
    idle, blocked, subscriber, other = map(place.connect, ("app", "app", "app", "root"))
    place.run(blocked, "BLPOP ok 0", "SET ok2 late")
    place.run(subscriber, "SUBSCRIBE ok")
    place.set_users(root="~* &* +@all")
    assert [each.closed for each in (idle, blocked, subscriber, other)] == [True, True, True, False]
    assert place.run(other, "RPUSH ok x", "LLEN ok", "GET ok2") == [1, 1, None]


@pytest.mark.parametrize("line", ["SUBSCRIBE ok1", "PSUBSCRIBE ok*", "SSUBSCRIBE ok1", "MONITOR"])
def test_a_client_that_may_no_longer_get_its_messages_is_disconnected(place: Place, line: str) -> None:
    client = place.connect("app")
    place.run(client, line)
    place.set_users(app="+@all (&ok*)")
    assert not client.closed
    place.set_users(app="+@all -monitor &ok2")
    assert client.closed


@pytest.mark.parametrize(
    ("wait", "write"),
    [("BLPOP a 0", "RPUSH a x"), ("BLPOP a b c 0", "RPUSH a x"), ("XREAD BLOCK 0 STREAMS a $", "XADD a * f v")],
)
def test_a_blocked_client_that_loses_its_key_gets_nothing(place: Place, wait: str, write: str) -> None:
    client = place.connect("root")
    place.run(client, wait)
    place.set_users(root="~? +@all")
    assert not client.closed
    place.set_users(root=APP)
    assert place.run(place.admin, write, "EXISTS a")[1] == 1
    assert (client.closed, client.raw) == (True, b"")


def test_a_queued_command_runs_if_its_permission_is_restored_before_exec(place: Place) -> None:
    client = place.connect("root")
    place.run(client, "MULTI", "INCR a", "INCR b", "INCR ok")
    place.set_users(root=APP)
    place.set_users(root=f"~a {APP}")
    assert are_errors(place.run(client, "EXEC")[0]) == [False, True, False]
    assert place.run(place.admin, "MGET a b ok") == [[b"1", None, b"1"]]


@pytest.mark.parametrize(("name", "call"), [("EVAL", "SET {ok}k v"), ("EVAL_RO", "GET {ok}k")])
def test_scripts_in_one_batch_keep_their_own_users(place: Place, name: str, call: str) -> None:
    argv = [name, CALL, 1, "ok", *call.split()]
    for _ in range(2):  # only a known script runs in a series, with blind writes
        place.run(place.admin, argv)
    users = ["root", "app", "app", "default", "app", "root"]
    clients = [place.connect(user) for user in users]
    for client in clients:
        send(client, *["SET ok v"] * (name == "EVAL_RO"), argv, argv, argv)
    place.fleet.settle()
    assert [are_errors(each.replies()[-3:]) for each in clients] == [[user == "app"] * 3 for user in users]


def test_a_pipelined_login_applies_only_to_later_scripts(place: Place) -> None:
    argv = ["EVAL", CALL, 0, "INCR", "secret"]
    replies = place.run(place.connect("app"), argv, "AUTH root x", argv, "AUTH app x", argv)
    assert are_errors(replies) == [True, False, False, False, True]


def test_a_script_without_a_leader_is_checked() -> None:
    place = Place("follower")
    place.set_users(app="+@all -time")
    place.fleet.cut(3)
    client, source = place.connect("app"), f"#!lua flags=no-writes,allow-stale\n{CALL}"
    send(client, ["EVAL", source, 0, "TIME"], ["EVAL", source, 0, "ECHO", "x"])
    place.fleet.pass_time(15_000)
    denied, allowed = client.replies()
    assert ("User app has no permissions to run the 'time' command" in str(denied), allowed) == (True, b"x")


def test_a_denied_eval_supplies_no_script(place: Place) -> None:
    place.set_users(app=f"{APP} -eval")
    calls = "EVAL return(59) 1 ok", ["EVALSHA", sha1(b"return(59)").hexdigest(), 1, "ok"]
    assert [str(each).split()[0] for each in place.run(place.connect("app"), *calls)] == ["NOPERM", "NOSCRIPT"]


def test_evalsha_needs_no_permission_for_eval(place: Place) -> None:
    place.set_users(app="~* +evalsha_ro")
    place.run(place.admin, "EVAL_RO return(7) 0")
    client = place.connect("app")
    for key in "abcdefgh":
        assert place.run(client, ["EVALSHA_RO", sha1(b"return(7)").hexdigest(), 1, key]) == [7]


@pytest.mark.parametrize("keys", ["{ok}a", "{ok}a b c"])
def test_once_does_not_replay_another_users_reply(place: Place, keys: str) -> None:
    place.run(place.admin, "SET {ok}a hidden")
    once = ["REDRAFT", "ONCE", keys]
    for user in ("default", "root"):
        call = [*once, "EVAL", CALL, len(keys.split()), *keys.split(), "GET", "{ok}a"]
        assert place.run(place.connect(user), call) == [b"hidden"]
    assert [place.run(place.connect("app"), [*once, "INCR", "ok"]) for _ in range(2)] == [[1], [1]]


def test_once_checks_a_renamed_command() -> None:
    place = Place("one node", rename_command="incr bump")
    place.set_users(app=APP)
    replies = place.run(place.connect("app"), "REDRAFT ONCE a BUMP secret", "REDRAFT ONCE a BUMP ok", "BUMP secret")
    assert are_errors(replies) == [True, False, True]


def test_scripts_are_not_forwarded_while_a_leader_may_ignore_permissions() -> None:
    place = Place("follower")
    place.set_users(app=APP)
    place.world.node.table.allow(USERS - 1)
    replies = place.run(place.connect("app"), "INCR ok", ["EVAL", CALL, 0, "INCR", "ok"], "REDRAFT ONCE a INCR ok")
    assert [str(each).split()[0] for each in replies] == ["1", "NOPERM", "NOPERM"]


def test_a_restricted_user_stays_on_the_batched_paths() -> None:
    place = Place("one node")
    place.set_users(app=f"{APP} -@dangerous")
    session, admission = place.connect("app").session, place.world.node.policy.admission
    calls = [line.split() for line in (b"GET ok1", b"GET ok2", b"MULTI", b"MSET ok1 a ok2 b", b"EXEC")]
    assert admission.admit_run(session, calls[:2]).name == "get"
    assert len(admission.admit_prefix(session, calls, 1 << 60).commands) == len(calls)


def test_a_client_held_during_startup_gets_the_rules_that_its_node_missed() -> None:
    place = Place("follower")
    place.fleet.kill(3)
    assert place.run(place.fleet[1].connect(), "ACL SETUSER default -get") == [b"OK"]
    place.fleet.cut(3)
    place.fleet.start(3)
    gate, client = place.world.node.startup_gate, place.world.connect()
    gate.close()
    gate.hold(client.session)
    send(client, "GET a")
    place.fleet.heal()
    place.fleet.pass_time(1000)
    assert "NOPERM" in str(client.replies())


def test_the_log_keeps_the_newest_entries() -> None:
    place = Place("one node", acllog_max_len=2)
    place.set_users(app=APP)
    place.run(place.connect("app"), "GET a", "GET b", "GET c")
    assert [entry[7] for entry in place.run(place.admin, "ACL LOG")[0]] == [b"c", b"b"]


def test_passwords_reach_no_log_and_no_monitor(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG")
    place = Place("one node", slowlog_log_slower_than=0)
    monitor = place.connect("default")
    place.run(monitor, "MONITOR")
    for line in (
        "AUTH app hunter2", "HELLO 2 AUTH app hunter2", "ACL SETUSER app on >hunter2", "ACL SETUSER app <hunter2x",
        "CONFIG SET masterauth hunter2", "MIGRATE 127.0.0.1 0 k 0 0 AUTH2 app hunter2",
    ):  # fmt: skip
        place.run(place.admin, line, f"ACL DRYRUN default {line}", f"REDRAFT ONCE a {line}", "MULTI", line, "EXEC")
    shown = repr([place.run(place.admin, "SLOWLOG GET -1", "ACL LOG", "ACL LIST"), monitor.raw, caplog.text])
    assert "(redacted)" in shown
    assert "hunter2" not in shown
