"""The HTTP key API."""

from __future__ import annotations

import base64
import json
from urllib.parse import quote, unquote_to_bytes

import pytest
import trio

from redraft.server.web import node_view
from support.http_harness import HttpHarness
from support.shards import FourShardWorld
from support.world import World

BINARY = bytes(range(256))


@pytest.fixture(params=[World, FourShardWorld], ids=["one shard", "four shards"])
async def house(request: pytest.FixtureRequest, nursery: trio.Nursery) -> HttpHarness:
    house = HttpHarness(request.param())
    await nursery.start(house.run)
    return house


async def test_keys_and_values_are_binary_safe(house: HttpHarness) -> None:
    path = "/kv/" + quote(BINARY, safe="")
    assert (await house.ask("GET", path)).status == 404
    assert (await house.ask("PUT", path, BINARY)).status == 204
    assert house.world.connect()("GET", BINARY) == BINARY
    answer = await house.ask("GET", path)
    assert (answer.status, answer.body, answer.headers["content-type"]) == (200, BINARY, "application/octet-stream")
    assert (await house.ask("HEAD", path)).headers["content-length"] == "256"
    assert (await house.ask("DELETE", path)).status == 204
    assert (await house.ask("DELETE", path)).status == 404


async def test_a_value_may_expire(house: HttpHarness) -> None:
    assert (await house.ask("PUT", "/kv/a?ttl=1.5", b"x")).status == 204
    assert (await house.ask("GET", "/kv/a")).headers["redraft-ttl"] == "1.500"
    assert (await house.ask("PUT", "/kv/a", b"x")).status == 204
    assert "redraft-ttl" not in (await house.ask("GET", "/kv/a")).headers
    for wrong in ("0", "-1", "nan", "inf", "x", "1e10"):
        assert (await house.ask("PUT", f"/kv/a?ttl={wrong}", b"y")).status == 400


async def test_only_an_absent_key_is_written_with_nx(house: HttpHarness) -> None:
    assert (await house.ask("PUT", "/kv/a?nx=1", b"1")).status == 201
    assert (await house.ask("PUT", "/kv/a?nx=1", b"2")).status == 412
    assert (await house.ask("PUT", "/kv/a", b"3", If_None_Match="*")).status == 412
    assert (await house.ask("GET", "/kv/a")).body == b"1"


async def test_a_write_can_be_conditional_on_the_value(house: HttpHarness) -> None:
    etag = (await house.ask("PUT", "/kv/a", b"1")).headers["etag"]
    assert (await house.ask("GET", "/kv/a")).headers["etag"] == etag
    assert (await house.ask("GET", "/kv/a", If_None_Match=etag)).status == 304
    assert (await house.ask("PUT", "/kv/a?ttl=9", b"2", If_Match=f'"0", {etag}')).status == 204
    assert (await house.ask("GET", "/kv/a")).headers["redraft-ttl"] == "9.000"
    assert (await house.ask("PUT", "/kv/a", b"3", If_Match=etag)).status == 412
    assert (await house.ask("DELETE", "/kv/a", If_Match=etag)).status == 412
    assert (await house.ask("GET", "/kv/a")).body == b"2"
    assert (await house.ask("DELETE", "/kv/a", If_Match="*")).status == 204
    assert (await house.ask("PUT", "/kv/a", b"3", If_Match="*")).status == 412


async def test_a_key_of_another_type_is_a_conflict(house: HttpHarness) -> None:
    house.world.connect()("LPUSH", "list", 1)
    answer = await house.ask("GET", "/kv/list")
    assert (answer.status, answer.json["code"]) == (409, "WRONGTYPE")


async def listed(house: HttpHarness, query: str) -> list[bytes]:
    """Collect all keys of a paginated listing."""
    found: list[bytes] = []
    start = 0
    while start is not None:
        answer = (await house.ask("GET", f"/kv?{query}&start={start}")).json
        found += map(unquote_to_bytes, answer["keys"])
        start = answer["next"]
    return found


async def test_keys_are_listed_page_by_page(house: HttpHarness) -> None:
    client = house.world.connect()
    keys = [b"user:%d" % number for number in range(25)] + [b"us*", b"us\xff"]
    client("MSET", *(word for key in keys for word in (key, b"v")))
    for query in ("limit=7", "limit=1000", "prefix=us&limit=10"):
        assert sorted(await listed(house, query)) == sorted(keys)
    assert await listed(house, "prefix=us%2A") == [b"us*"]
    assert await listed(house, "prefix=us%ff") == [b"us\xff"]
    assert len((await house.ask("GET", "/kv?limit=3")).json["keys"]) == 3
    assert (await house.ask("GET", "/kv?limit=0")).status == 400


async def test_a_batch_is_written_in_order(house: HttpHarness) -> None:
    client = house.world.connect()
    client("SET", "gone", 1)
    writes = [
        {"key": "a", "value": "é"},
        {"key": "b%00", "base64": base64.b64encode(BINARY).decode(), "ttl": 5},
        {"key": "gone", "delete": True},
    ]
    answer = await house.ask("PUT", "/kv/batch", json.dumps(writes).encode())
    assert answer.json == {"done": 3, "failed": []}
    assert (client("GET", "a"), client("GET", b"b\0"), client("GET", "gone")) == ("é".encode(), BINARY, None)
    assert client("PTTL", b"b\0") == 5000
    wrong = [
        b"", b"{}", b'[{"key": 1, "value": ""}]', b'[{"key": "a"}]', b'[{"key": "a", "ttl": 5}]',
        b'[{"key": "a", "valeu": "x"}]', b'[{"key": "a", "value": "\xff"}]', b'[{"key": "a", "value": "\\ud800"}]',
        b'[{"key": "a", "value": "x", "base64": ""}]', b'[{"key": "a", "delete": true, "ttl": 5}]',
        b'[{"key": "b", "value": "x"}, {"key": "a", "value": "x", "ttl": 0}]',
    ]  # fmt: skip
    for body in wrong:
        assert (await house.ask("PUT", "/kv/batch", body)).status == 400, body
    assert client("EXISTS", "a") == 1


async def test_an_oversized_body_is_rejected_with_a_reason(house: HttpHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_view, "MAX_BODY_BYTES", 1 << 20)
    assert (await house.ask("PUT", "/kv/a", bytes(1 << 20))).status == 204
    assert (await house.ask("PUT", "/kv/a", bytes(8 << 20))).status == 413
    assert (await house.ask("PUT", "/nothing", bytes(8 << 20))).status == 404
    house.world.connect()("APPEND", "a", "x")
    assert (await house.ask("GET", "/kv/a")).status == 422


async def test_members_can_be_listed_and_removed(house: HttpHarness) -> None:
    assert [member["id"] for member in (await house.ask("GET", "/members")).json] == [1]
    assert (await house.ask("DELETE", "/members/x")).status == 404
    answer = await house.ask("DELETE", "/members/7")
    assert (answer.status, answer.json["detail"]) == (409, "node 7 is not a member [NOT_A_MEMBER 7]")


async def test_a_client_can_be_redirected_to_the_leader(house: HttpHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    port, members = house.http.port, house.world.node.network.members
    assert (await house.ask("PUT", "/kv/a?redirect=1", b"v")).status == 204
    for shard_ctx in house.world.node.shards:
        monkeypatch.setattr(shard_ctx.redirect, "leader", lambda: 2)
    monkeypatch.setattr(members, "address", {1: "[fd00::1]:6379", 2: "[fd00::2]:6379"}.get)
    answer = await house.ask("PUT", "/kv/%FF?redirect=1&nx=1", b"v")
    assert (answer.status, answer.headers["location"]) == (307, f"http://[fd00::2]:{port}/kv/%FF?redirect=1&nx=1")
    assert (await house.ask("GET", "/kv/a")).body == b"v"
    monkeypatch.setattr(members, "address", lambda _: members.own_address)
    assert (await house.ask("GET", "/kv/a?redirect=1")).body == b"v"
