"""ACL users on the HTTP port. The cases are generated from the routing table and the command table."""

from __future__ import annotations

import re
from base64 import b64encode
from urllib.parse import urlencode

import pytest
import trio

from redraft.acl.rules import parse_user
from redraft.assembly.commands import TABLE
from redraft.http import pages, usage
from redraft.http.actions import ACTIONS
from redraft.http.application import routes
from redraft.http.gate import PUBLIC_PATHS
from redraft.http.openapi import RIGHTS
from redraft.http.overview import PANELS
from redraft.node.stats.command_stats import public
from redraft.server.web import node_view
from support.http_harness import Answer, HttpHarness
from support.world import World

ALICE = "Basic " + b64encode(b"alice:pass:word").decode()
OPERATIONS = [(method, each.path_format) for each in routes() for method in sorted(each.methods - {"HEAD"})]
NEED_NO_RIGHTS = (*PUBLIC_PATHS, "/version", "/openapi.json", "/login", "/command")
PAGE_RIGHTS = {
    "/": ["redraft|overview"],
    "/events": ["redraft|overview"],
    "/browse": ["scan"],
    "/usage": ["scan"],
    "/browse/ttl": ["pexpire"],
    "/browse/delete": ["del"],
    "/do/{action}": ["redraft|remove"],
}
EDIT_RIGHTS = {("get", "/browse/edit"): ["type", "get"], ("post", "/browse/edit"): ["type", "get", "set"]}
BODIES = {
    "/browse/ttl": b"seconds=5",
    "/browse/edit": b"action=save&value=1",
    "/members": b'{"address": "no port"}',
    "/shards/{shard}/leader": b'{"node": 1}',
}


@pytest.fixture
async def server(nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> HttpHarness:
    monkeypatch.setattr(pages, "UPDATE_SECONDS", 0)
    monkeypatch.setattr(usage, "MIN_TRAFFIC_SECONDS", 0)
    monkeypatch.setattr(pages, "UPDATES_PER_REQUEST", 1)
    server = HttpHarness(World(enable_debug_command="yes"))
    await nursery.start(server.run)
    return server


def grant(server: HttpHarness, rules: str) -> None:
    server.world.node.users.replace_all([parse_user(b"alice", f"on >pass:word {rules}".encode())])


def take_denials(server: HttpHarness) -> list[tuple[bytes, bytes, bytes]]:
    client = server.world.connect()
    entries = [dict(zip(each[::2], each[1::2], strict=True)) for each in client("ACL LOG")]
    client("ACL LOG RESET")
    return [(each[b"username"], each[b"reason"], each[b"object"]) for each in entries]


async def ask(server: HttpHarness, method: str, path: str, body: bytes | None = None, **headers: str) -> Answer:
    url = path.format(key="k", node=7, shard=1, action="remove?which=7") + ("?key=k" if "/browse/" in path else "")
    return await server.ask(method, url, body or BODIES.get(path), Authorization=ALICE, **headers)


@pytest.mark.slow
async def test_every_route_needs_valid_credentials(server: HttpHarness) -> None:
    for rules in ("+@all ~* off", "+@all ~* resetpass >other"):
        grant(server, rules)
        for method, path in OPERATIONS:
            assert (await ask(server, method, path)).status == (200 if path in PUBLIC_PATHS else 401), path
        assert take_denials(server) == [(b"alice", b"auth", b"http")]


@pytest.mark.slow
async def test_every_route_needs_exactly_its_documented_commands(server: HttpHarness) -> None:
    for method, path in OPERATIONS:
        rights = RIGHTS | EDIT_RIGHTS
        needed = [] if path in NEED_NO_RIGHTS else PAGE_RIGHTS.get(path) or rights[method.lower(), path]
        for name in needed:
            grant(server, f"~* +@all -{name}")
            assert (await ask(server, method, path)).status == 403, (method, path, name)
            assert take_denials(server) == [(b"alice", b"command", name.encode())]
        grant(server, " ".join(["~*", *(f"+{name}" for name in needed)]))
        assert (await ask(server, method, path)).status in (200, 204, 303, 404, 409), (method, path)
        assert take_denials(server) == [], (method, path)


@pytest.mark.slow
async def test_the_console_denies_every_command_and_every_foreign_key(
    server: HttpHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_view.NodeView, "command_summaries", lambda _: {})  # keeps the pages small
    commands = [each for each in public(TABLE) if not each.subcommands and "no_auth" not in each.flags]
    keyed = [each for each in commands if each.first_key == 1 and "pubsub" not in each.flags]
    for rules, denied in (("~* &*", commands), ("+@all ~own:*", keyed)):
        grant(server, rules)
        for command in denied:
            words = command.name.split("|")
            line = " ".join(words + ["1"] * (abs(command.arity) - len(words)))
            answer = await ask(server, "POST", "/command", urlencode({"line": line}).encode())
            is_disabled = command.enabled_by == "enable-module-command"
            assert (b"command not allowed" if is_disabled else b" NOPERM ") in answer.body, line


async def test_key_patterns_hold_for_every_way_to_reach_a_key(server: HttpHarness) -> None:
    etag = (await server.ask("PUT", "/kv/k", b"secret")).headers["etag"]  # leaves a pooled connection of `default`
    grant(server, "+@all ~own")
    for method in ("GET", "HEAD", "PUT", "DELETE"):
        for headers in ({}, {"If_Match": etag}, {"If_Match": "*"}, {"If_None_Match": etag}):
            assert (await ask(server, method, "/kv/k", **headers)).status == 403
    for path in ("/kv/k?stale=1", "/browse?key=k"):
        assert (await ask(server, "GET", path)).status == 403
    for path in ("/browse/edit", "/browse/ttl", "/browse/delete"):
        assert (await ask(server, "POST", path)).status == 403
    batch = await ask(server, "PUT", "/kv/batch", b'[{"key": "own", "value": "1"}, {"key": "k", "delete": true}]')
    assert (batch.json["done"], batch.json["failed"][0]["error"][:6]) == (1, "NOPERM")
    assert take_denials(server) == [(b"alice", b"key", b"k")]
    assert (await ask(server, "GET", "/browse")).body.count(b"<td>string</td>") == 1
    assert (await server.ask("GET", "/kv/k")).body == b"secret"


async def test_a_denied_readwrite_leaves_no_connection_reading_stale_data(server: HttpHarness) -> None:
    grant(server, "+@all ~* -readwrite")
    assert (await ask(server, "GET", "/kv/k?stale=1")).status == 403
    await server.until(lambda: not any(each.reads_stale for each in server.world.node.registry.clients.values()))


async def test_panels_and_actions_follow_their_commands(server: HttpHarness) -> None:
    for call in (*PANELS.values(), (b"REDRAFT", b"MOVES")):
        grant(server, f"+@all -{b'|'.join(call).decode().lower()}")
        for path in ("/", "/events"):
            body = (await ask(server, "GET", path)).body
            assert set(re.findall(rb"needs the command ([A-Z ]+)", body)) == {b" ".join(call)}
            assert (b"Throughput" in body) == (call != (b"INFO",))
    assert take_denials(server) == []
    for name, action in ACTIONS.items():
        grant(server, f"+@all -redraft|{action.subcommand.decode().lower()}")
        assert f'"/do/{name}"'.encode() not in (await ask(server, "GET", "/")).body
        query = urlencode({parameter: 1 for _, parameter in action.parts() if parameter})
        assert (await ask(server, "POST", f"/do/{name}?{query}")).status == 403


@pytest.mark.parametrize("change", ["off", "resetpass", "-redraft|overview"])
async def test_an_event_stream_ends_when_its_user_loses_access(
    server: HttpHarness, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    monkeypatch.setattr(pages, "UPDATES_PER_REQUEST", 3)
    monkeypatch.setattr("redraft.http.overview.advise", lambda _: grant(server, f"+@all {change}"))
    grant(server, "+@all")
    assert (await ask(server, "GET", "/events")).body.count(b"data: ") == 1


async def test_requests_without_a_user_name_have_the_rights_of_default(server: HttpHarness) -> None:
    users = server.world.node.users
    users.replace_all([parse_user(b"default", b"on >word +info")])
    for path, status in (("/metrics", 200), ("/kv/k", 403)):
        assert (await server.ask("GET", path, Authorization="Bearer word", Host="db.example")).status == status
    users.replace_all([parse_user(b"default", b"on nopass +info")])
    assert (await server.ask("GET", "/metrics")).status == 200
    for path in ("/", "/login", "/kv"):
        answer = await server.ask("GET", path)
        assert (answer.status, answer.headers["www-authenticate"][:5]) == (401, "Basic")


async def test_only_probes_are_served_until_the_users_are_known(
    server: HttpHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_view, "USERS_TIMEOUT_SECONDS", 0)
    server.world.node.users.is_provisional = True
    assert [(await server.ask("GET", path)).status for path in ("/livez", "/", "/kv/k")] == [200, 503, 503]


async def test_an_invitation_needs_the_right_to_read_the_password_that_it_sends(server: HttpHarness) -> None:
    server.world.node.settings.set_many([(b"requirepass", b"secret")])
    grant(server, "+redraft|invite")
    assert "config|get" in (await ask(server, "POST", "/members")).json["detail"]


async def test_an_unconfirmed_node_limits_anonymous_requests(server: HttpHarness) -> None:
    node = server.world.node
    node.users.why_unconfirmed = lambda: "no majority"
    assert (await server.ask("GET", "/")).status == 200
    assert (await server.ask("POST", "/members", body=BODIES["/members"])).status == 503
