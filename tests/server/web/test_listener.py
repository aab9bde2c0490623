"""The HTTP port with real sockets, beside the port of Redis clients."""

from __future__ import annotations

import gc
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from h2.connection import H2Connection
from h2.events import DataReceived, StreamEnded
from prometheus_client import Metric
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families

from redraft.common.log_throttle import LogThrottle
from redraft.features.monitoring.metrics import METRICS
from redraft.server.net.resp_client import Client
from redraft.server.net.stream import connect
from redraft.server.web import listener
from redraft.server.web.node_view import NodeView
from support.certificates import Authority
from support.http_harness import HttpHarness
from support.world import World


@pytest.fixture
async def house(nursery: trio.Nursery) -> HttpHarness:
    """A node that serves HTTP as long as the test lasts."""
    house = HttpHarness(World())
    await nursery.start(house.run)
    return house


async def test_a_node_reports_its_readiness(house: HttpHarness) -> None:
    assert (await house.ask("GET", "/livez")).body == b"ok\n"
    assert (await house.ask("GET", "/readyz")).body == b"ok\n"
    assert (await house.ask("GET", "/readyz?shards=any")).body == b"ok\n"
    assert (await house.ask("GET", "/readyz?shards=few")).status == 400
    house.world.node.loading = True
    assert (await house.ask("GET", "/readyz?shards=any")).status == 503
    answer = await house.ask("GET", "/readyz")
    assert (answer.status, answer.headers["content-type"]) == (503, "application/problem+json")
    assert answer.json["detail"] == "the node is loading its data"
    assert (await house.ask("GET", "/livez")).status == 200


async def test_the_status_matches_the_command_replies(house: HttpHarness) -> None:
    found = (await house.ask("GET", "/status")).json
    assert found["ready"] is True
    assert found["node"]["role"] == "leader"
    assert [member["role"] for member in found["members"]] == ["leader"]
    assert [shard["slots"] for shard in found["shards"]] == ["0-16383"]


@pytest.mark.parametrize(
    ("accept", "read"),
    [
        ("", text_string_to_metric_families),
        (
            "application/openmetrics-text;version=1.0.0,text/plain;q=0.1",
            openmetrics.text_string_to_metric_families,
        ),
    ],
    ids=["text", "openmetrics"],
)
async def test_prometheus_reads_the_metrics(
    house: HttpHarness, accept: str, read: Callable[[str], Iterator[Metric]]
) -> None:
    client = house.world.connect()
    for word in ("GET", "GET", 'no"such\\command'):
        client(word, "key")
    answer = await house.ask("GET", "/metrics", Accept=accept)
    assert ("openmetrics" in answer.headers["content-type"]) is bool(accept)
    families = {family.name: family for family in read(answer.body.decode())}
    assert len(families) == len(METRICS)
    assert families["redraft_shard_is_leader"].samples[0].labels == {"shard": "1"}
    (calls,) = (each for each in families["redraft_commands"].samples if each.labels["command"] == "get")
    assert (calls.name, calls.value) == ("redraft_commands_total", 2)
    took = [each for each in families["redraft_command_duration_seconds"].samples if each.labels["command"] == "get"]
    assert [each.value for each in took if each.name.endswith("_count") or each.labels.get("le") == "+Inf"] == [2, 2]


async def test_errors_are_returned_as_problem_details(house: HttpHarness) -> None:
    for method, path, status in (("GET", "/nothing", 404), ("POST", "/status", 405)):
        answer = await house.ask(method, path)
        assert (answer.status, answer.json["status"]) == (status, status)
        assert answer.headers["content-type"] == "application/problem+json"
    assert {*(await house.ask("POST", "/kv/a")).headers["allow"].split(", ")} == {"GET", "HEAD", "PUT", "DELETE"}


async def test_http_uses_the_redis_password(house: HttpHarness) -> None:
    node = house.world.node
    node.settings.set_many([(b"requirepass", b"secret")])
    assert (await house.ask("GET", "/status")).status == 401
    assert (await house.ask("GET", "/status", Authorization="Bearer wrong")).status == 401
    assert (await house.ask("GET", "/status", Authorization="Bearer secret")).status == 200
    assert [(each.name, each.count) for each in node.stats.recorder.acl_log.entries] == [("http", 1)]


async def ask_by_http_2(house: HttpHarness) -> None:
    """Request `/livez` without leaving client objects behind."""
    stream, client = await silent(house), H2Connection()
    client.initiate_connection()
    names = {":method": "GET", ":path": "/livez", ":scheme": "http", ":authority": "localhost"}
    client.send_headers(1, list(names.items()), end_stream=True)
    await stream.send_all(client.data_to_send())
    events: list[object] = []
    while not any(isinstance(event, StreamEnded) for event in events):
        events += client.receive_data(await stream.receive_some())
    assert b"ok\n" in [event.data for event in events if isinstance(event, DataReceived)]
    await stream.aclose()
    vars(client).clear()


@pytest.mark.slow
async def test_a_closed_connection_is_freed(house: HttpHarness) -> None:
    """The server does not collect old objects, so connections must not leave reference cycles."""
    house.http._config.keep_alive_timeout = 2.0  # detecting a closed connection may take this long
    await house.ask("GET", "/")
    await ask_by_http_2(house)
    await house.until(lambda: not house.http.connections)
    gc.collect()
    gc.disable()
    try:
        for path in ("/", "/livez", "/status", "/metrics", "/nothing", "/kv/a", "/login", "/browse?start=x"):
            await house.ask("GET", path)
        await house.ask("PUT", "/kv/a", b"x")
        await ask_by_http_2(house)
        nonsense = await silent(house)
        await nonsense.send_all(b"\0\r\n\r\n")
        assert (await nonsense.receive_some()).startswith(b"HTTP/1.1 400")
        await nonsense.aclose()
        await house.until(lambda: not house.http.connections)
        assert gc.collect() == 0
    finally:
        gc.enable()


@pytest.fixture(autouse=True)
def log_throttle(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reset the throttle on error logging."""
    monkeypatch.setattr(listener, "_log_throttle", LogThrottle(time.monotonic_ns))


async def test_an_internal_error_is_reported_and_the_next_request_is_served(
    house: HttpHarness, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(view: NodeView) -> str:
        raise RuntimeError("a bug")

    with monkeypatch.context() as patched:
        patched.setattr(NodeView, "why_not_ready", fail)
        for _ in range(3):
            assert (await house.ask("GET", "/readyz")).status == 500
    await house.until(lambda: "RuntimeError: a bug" in caplog.text)
    assert (await house.ask("GET", "/readyz")).status == 200
    assert caplog.text.count("RuntimeError: a bug") == 1


@pytest.mark.slow
async def test_a_closed_https_connection_is_freed(nursery: trio.Nursery, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.issue("node")
    house = HttpHarness(World(), http_tls=True, tls_auth_clients="no", tls_cert_file=certificate, tls_key_file=key)
    await nursery.start(house.run)

    async def ask() -> None:
        over = trio.SSLStream(
            await silent(house), ssl.create_default_context(cafile=authority.path), server_hostname="localhost",
            https_compatible=True,
        )  # fmt: skip
        await over.send_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert b"200" in await over.receive_some()
        await over.aclose()
        vars(over).clear()
        await house.until(lambda: not house.http.connections)

    await ask()
    gc.collect()
    gc.disable()
    try:
        await ask()
        assert gc.collect() == 0
    finally:
        gc.enable()


async def test_the_node_survives_any_http_failure(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, caplog: pytest.LogCaptureFixture
) -> None:
    faults = ["a bug"]

    new_application = listener.new_application

    def fail_once(view: NodeView) -> Any:
        if faults:
            raise RuntimeError(faults.pop())
        return new_application(view)

    monkeypatch.setattr(listener, "new_application", fail_once)
    house = HttpHarness(World())
    await nursery.start(house.run)
    await house.until(lambda: "RuntimeError: a bug" in caplog.text)
    assert (await house.ask("GET", "/readyz")).status == 200


async def silent(house: HttpHarness) -> trio.SocketStream:
    """A connection whose client sends nothing."""
    return await trio.open_tcp_stream("127.0.0.1", house.http.port)


async def test_a_new_connection_displaces_an_idle_one(monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery) -> None:
    """Idle connections cannot lock others out; a connection with an active request is kept."""
    monkeypatch.setattr(listener, "max_http_clients", lambda _: 3)
    house = HttpHarness(World())
    await nursery.start(house.run)
    asking = await silent(house)
    await asking.send_all(b"PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n")
    await house.until(lambda: [each.requests for each in house.http.connections] == [1])
    idle = [await silent(house) for _ in range(5)]
    assert (await house.ask("GET", "/livez")).status == 200
    assert len(house.http.connections) <= 3
    assert await idle[0].receive_some() == b""
    await asking.send_all(b"x")
    assert (await asking.receive_some()).startswith(b"HTTP/1.1 204")


async def test_redis_clients_are_served_between_http_requests(house: HttpHarness) -> None:
    """The node runs its pending work after each request, however many are queued."""
    client = Client(await connect(f"127.0.0.1:{house.address[1]}"))
    many = [await silent(house) for _ in range(20)]
    await house.until(lambda: len(house.http.connections) == 20)
    seen = []
    authenticate = NodeView.authenticate

    def count(*arguments: Any) -> Any:
        seen.append(arguments)
        return authenticate(*arguments)

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(NodeView, "authenticate", count)
        for each in many:
            await each.send_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert await client.ask([(b"PING",)]) == [b"PONG"]
        assert len(seen) < 20


async def test_a_connection_without_a_request_times_out(nursery: trio.Nursery) -> None:
    house = HttpHarness(World(), idle_seconds=0.01)
    await nursery.start(house.run)
    slow = await silent(house)
    await slow.send_all(b"GET /livez HTTP/1.1\r\nHost: ")
    with trio.fail_after(60), suppress(trio.BrokenResourceError):  # a reset, if it is closed before its bytes are read
        while await slow.receive_some():
            pass


async def test_a_connection_is_released_as_soon_as_its_client_disconnects(nursery: trio.Nursery) -> None:
    house = HttpHarness(World(), idle_seconds=1e6)
    await nursery.start(house.run)
    stream = await silent(house)
    await house.until(lambda: len(house.http.connections) == 1)
    await stream.aclose()
    await house.until(lambda: not house.http.connections)


async def test_a_node_stops_although_a_client_does_not_read(nursery: trio.Nursery) -> None:
    house = HttpHarness(World())
    async with trio.open_nursery() as serving:
        await serving.start(house.run)
        reader = await silent(house)
        await house.until(lambda: len(house.http.connections) == 1)
        (stream,) = house.http.connections

        async def send() -> None:
            with trio.CancelScope(shield=True), pytest.raises(trio.ClosedResourceError):
                await stream.send_all(bytes(1 << 26))
            ended.set()

        ended = trio.Event()
        nursery.start_soon(send)
        await trio.testing.wait_all_tasks_blocked(0.001)
        serving.cancel_scope.cancel()
    await ended.wait()
    await reader.aclose()
