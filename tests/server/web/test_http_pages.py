"""The web UI, tested without a browser."""

from __future__ import annotations

import json
from urllib.parse import quote, urlencode

import pytest
import trio

from redraft.assembly.commands import TABLE
from redraft.http.application import routes
from redraft.http.rendering import ASSETS
from redraft.server.web import connections, listener
from support.html_pages import EVIL, Page
from support.http_harness import Answer, HttpHarness
from support.shards import FourShardWorld


@pytest.fixture
async def house(nursery: trio.Nursery) -> HttpHarness:
    house = HttpHarness(FourShardWorld())
    await nursery.start(house.run)
    return house


async def post(house: HttpHarness, path: str, **fields: str) -> Answer:
    return await house.ask("POST", path, urlencode(fields).encode())


async def test_overview_shows_health_clients_and_errors(house: HttpHarness) -> None:
    page = Page(await house.ask("GET", "/"))
    assert "Healthy: single node; all 4 shards have a leader." in page.text
    assert "leads 4 of 4 shards" in page.text
    assert "no previous leader known" in page.text
    assert "No error replies." in page.text
    client = house.world.connect()
    client("HSET", "odd")
    client("CLIENT", "SETNAME", "<worker>")
    shown = " ".join(Page(await house.ask("GET", "/")).text.split())
    assert "ERR 1" in shown
    assert "<worker> client|setname" in shown
    house.world.node.network.clock_offsets.is_skewed = True
    assert "clock" in Page(await house.ask("GET", "/")).text


async def test_overview_shows_commands_and_the_slow_log(house: HttpHarness) -> None:
    client = house.world.connect()
    client.pipeline("CONFIG SET slowlog-log-slower-than 0", "CLIENT SETNAME worker", "INCR n", "INCR n", "LPOP n")
    rows = Page(await house.ask("GET", "/")).rows
    assert [(row[1], row[-1]) for name in ("incr", "lpop") for row in rows if row[0] == name] == [
        ("2", "0"),
        ("1", "1"),
    ]
    assert [row[-1].split()[-1] for row in rows if "LPOP n" in row] == ["worker"]


async def test_charts_show_a_time_range_of_the_cluster_or_of_one_node(house: HttpHarness) -> None:
    for _ in range(60):
        house.world.clock.ns += 10_000_000_000
        house.history.tick()

    async def plotted(query: str) -> int:
        page = Page(await house.ask("GET", f"/?{query}"))
        return max(
            [0, *(str(path).count(",") for name, path in page.attributes if name == "d" and "h.01" in str(path))]
        )

    assert 58 <= await plotted("") == await plotted("node=1") <= 60
    assert 29 <= await plotted("minutes=5") <= 31
    assert await plotted("node=2") == 0
    assert (await house.ask("GET", "/?minutes=0")).status == 400


async def test_overview_shows_the_value_cache(house: HttpHarness) -> None:
    client = house.world.connect()
    client.pipeline("CONFIG SET value-cache-size 1", "SET a 1", "SET b 1")
    house.world.finish()
    client("CONFIG SET value-cache-size 1mb")
    assert [client("GET a") for _ in range(4)] == [b"1"] * 4
    assert " 1 3 1 75.0% " in " ".join(Page(await house.ask("GET", "/")).text.split())


@pytest.mark.slow
async def test_event_stream_sends_panels_named_after_page_elements(house: HttpHarness) -> None:
    stream = await trio.open_tcp_stream("127.0.0.1", house.http.port)
    await stream.send_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
    data = b""
    with trio.fail_after(60):
        while b"\n\n" not in data.partition(b"data: ")[2]:
            data += (chunk := await stream.receive_some())
            assert chunk
    parts = json.loads(data.partition(b"data: ")[2].partition(b"\n\n")[0])
    assert {"verdict", "map", "shards"} <= parts.keys()
    await stream.aclose()
    assert {("id", name) for name in parts} <= set(Page(await house.ask("GET", "/")).attributes)


async def test_console_keeps_no_connection_state(house: HttpHarness) -> None:
    page = Page(await post(house, "/command", line=r"SET 'a b' '\x00x'"))
    assert '"OK"' in page.text or "OK" in page.text
    assert house.world.connect()("GET", "a b") == b"\0x"
    for line, answer in (
        ("SELECT 1", "OK"), ("SUBSCRIBE c", ""), ("MULTI", "OK"), ("NOSUCH", "(error) ERR unknown command"),
        ("SET 'a", "Invalid command"), ("", ""),
    ):  # fmt: skip
        assert answer in Page(await post(house, "/command", line=line)).text
    assert (await house.ask("GET", "/kv/a%20b")).body == b"\0x"


async def test_actions_require_confirmation(house: HttpHarness) -> None:
    assert "transfers leadership" in Page(await house.ask("GET", "/do/remove?which=7")).text
    answer = await post(house, "/do/remove?which=7")
    assert (answer.status, "node 7 is not a member" in Page(answer).text) == (409, True)
    for path in ("/do/remove", "/do/remove?which=x", "/do/rebalance?which=1", "/do/shutdown"):
        assert (await house.ask("GET", path)).status == 404


async def test_cross_origin_forms_and_framing_are_rejected(house: HttpHarness) -> None:
    answer = await house.ask("POST", "/command", b"line=FLUSHALL", Origin="http://evil.example")
    assert answer.status == 403
    assert "frame-ancestors 'none'" in (await house.ask("GET", "/")).headers["content-security-policy"]


async def test_referrer_policy_allows_same_origin_forms(house: HttpHarness) -> None:
    policy = (await house.ask("GET", "/command")).headers["referrer-policy"]
    # The Origin that a browser sends with a form: https://fetch.spec.whatwg.org/#append-a-request-origin-header
    origin = "null" if policy == "no-referrer" else f"http://127.0.0.1:{house.http.port}"
    assert (await house.ask("POST", "/command", b"line=PING", Origin=origin)).status == 200


async def test_form_values_are_escaped(house: HttpHarness) -> None:
    text = f'">{EVIL}'
    for response in (await house.ask("GET", f"/browse?prefix={quote(text)}"), await post(house, "/command", line=text)):
        page = Page(response)
        assert ("value", text) in page.attributes
        assert page.names.count("script") == 1


PAGES = ("/", "/browse", "/browse?key=k", "/command", "/do/split?which=1")


async def statuses(house: HttpHarness) -> list[int]:
    """Open all of `PAGES`, each of which must be well-formed HTML."""
    answers = [await house.ask("GET", path) for path in PAGES]
    assert all(Page(answer).names.count("script") == 1 for answer in answers)
    return [answer.status for answer in answers]


@pytest.mark.slow
async def test_client_text_breaks_neither_info_nor_the_pages(house: HttpHarness) -> None:
    client = house.world.connect()
    client("CONFIG SET slowlog-log-slower-than 0")
    for text in ("LIMIT:count=5/min", "LIMIT#count=5/min", "a\r\nb", b"\xff\x85\0", "{{0}}%s", "\u2028", EVIL):
        client("EVAL", "return redis.error_reply(ARGV[1] .. ' exceeded')", 0, text)
        client("CLIENT", "SETNAME", text)
        client("CLIENT", "SETINFO", "LIB-NAME", text)
        client("MSET", text, text, "k", text)
        assert await statuses(house) == [200] * 5
    lines = client("INFO errorstats").decode().splitlines()[1:]
    assert "errorstat_LIMIT_count=5/min:count=2" in lines
    assert all(line.count(":") == 1 for line in lines)


@pytest.mark.slow
async def test_a_multi_line_value_stays_on_its_info_line(house: HttpHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(house.world.node.process, "storage_statistics", lambda: {"archive_log_error": "a\r\nb\udcff"})
    assert b"archive_log_error:a b?\r\n" in house.world.connect()("INFO storage")


async def test_console_survives_any_reply(house: HttpHarness) -> None:
    for line, text in (
        ('EVAL "local t = {1} for i = 1, 90 do t = {t} end return t" 0', "..."),
        ('EVAL "return {map = {[{1}] = 2}}" 0', "unreadable reply"),
        ('EVAL "return {double = 0/0}" 0', "nan"),
        ('EVAL "return {set = {a = true}}" 0', '"a"'),
        ('EVAL "return {err = string.char(255)}" 0', "(error)"),
        ("HELLO 2", "proto"),
        ("QUIT", "OK"),
    ):
        answer = await post(house, "/command", line=line)
        assert (answer.status, text in Page(answer).text) == (200, True), line


async def test_overview_works_with_every_command_disabled(house: HttpHarness) -> None:
    house.world.node.table.rename([(command.name, "") for command in TABLE])
    assert await statuses(house) == [200, 400, 400, 200, 200]
    text = Page(await house.ask("GET", "/")).text
    assert "The cluster is serving" in text
    assert "needs the command SLOWLOG GET" in text


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("setting", ["maxmemory 1", "maxclients 1", "redirect moved", "slowlog-max-len 0"])
async def test_pages_work_with_restrictive_settings(house: HttpHarness, setting: str) -> None:
    client = house.world.connect()
    client("SET k 1")
    assert client(f"CONFIG SET {setting}") == client("SELECT 0")
    assert await statuses(house) == [200] * 5


async def test_only_the_key_browser_waits_for_a_pause(house: HttpHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    house.world.connect()("CLIENT PAUSE 1000000 ALL")
    with monkeypatch.context() as patched:
        patched.setattr(connections, "REPLY_TIMEOUT_SECONDS", 0.01)
        assert await statuses(house) == [200, 503, 503, 200, 200]
        assert "because of CLIENT PAUSE" in Page(await post(house, "/command", line="GET k")).text
    monkeypatch.setattr(listener, "REQUEST_SECONDS", 0.01)
    assert "did not complete in time" in Page(await house.ask("GET", "/browse")).text


async def test_pages_explain_that_the_node_is_loading(house: HttpHarness) -> None:
    house.world.node.loading = True
    house.world.node.on_mode_changed()
    assert await statuses(house) == [503, 503, 503, 200, 200]


async def test_errors_of_pages_are_html(house: HttpHarness) -> None:
    async def status(method: str, path: str, body: bytes | None = None, **headers: str) -> int:
        answer = await house.ask(method, path, body, **headers)
        assert str(answer.status) in Page(answer).text
        return answer.status

    for route in routes():
        if not route.include_in_schema and route.path not in ASSETS:
            assert await status("PUT", route.path) == 405
            assert await status("GET", route.path, Host="other.example") == 403
            assert await status("GET", route.path, Authorization="Basic") == 401
    assert await status("GET", "/browse?start=x") == 400
    assert await status("GET", "/do/split?which=%D9%A1") == 404
    assert await status("GET", "/nothing", Accept="text/html,application/xhtml+xml,*/*;q=0.8") == 404
    assert await status("POST", "/command", bytes(100_000)) == 413
