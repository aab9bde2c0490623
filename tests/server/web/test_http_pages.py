"""The web UI, tested without a browser."""

from __future__ import annotations

import json
from html.parser import HTMLParser
from urllib.parse import quote, urlencode

import pytest
import trio

from redraft.common.metric import Series
from redraft.http.pages import KEYS_PER_PAGE
from redraft.http.plots import plot
from redraft.http.rendering import render_blocks
from support.http_harness import Answer, HttpHarness
from support.shards import FourShardWorld

EVIL = "<script>alert(1)</script>"


class Page(HTMLParser):
    """Parses a page and asserts that its elements are properly nested."""

    VOID = ("meta", "link", "input")

    def __init__(self, answer: Answer) -> None:
        super().__init__()
        self.open: list[str] = []
        self.names: list[str] = []
        self.attributes: list[tuple[str, str | None]] = []
        self.text = ""
        assert answer.headers["content-type"].startswith("text/html")
        self.feed(answer.body.decode())
        assert not self.open

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.names.append(tag)
        self.attributes += attrs
        if tag not in self.VOID:
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.text += data + " "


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
    house.world.node.clock_offsets.is_skewed = True
    assert "this node's clock is out of sync" in Page(await house.ask("GET", "/")).text


async def test_overview_shows_the_value_cache(house: HttpHarness) -> None:
    client = house.world.connect()
    client.pipeline("CONFIG SET value-cache-size 1", "SET a 1", "SET b 1")
    house.world.finish()
    client("CONFIG SET value-cache-size 1mb")
    assert [client("GET a") for _ in range(4)] == [b"1"] * 4
    assert " 1 3 1 75.0% " in " ".join(Page(await house.ask("GET", "/")).text.split())


async def test_event_stream_sends_panels_named_after_page_elements(house: HttpHarness) -> None:
    stream = await trio.open_tcp_stream("127.0.0.1", house.http.port)
    await stream.send_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
    data = b""
    with trio.fail_after(60):
        while b"\n\n" not in data.partition(b"data: ")[2]:
            data += await stream.receive_some()
    parts = json.loads(data.partition(b"data: ")[2].partition(b"\n\n")[0])
    assert {"verdict", "map", "shards"} <= parts.keys()
    await stream.aclose()
    assert {("id", name) for name in parts} <= set(Page(await house.ask("GET", "/")).attributes)


async def test_key_browser_previews_and_escapes_every_type(house: HttpHarness) -> None:
    client = house.world.connect()
    client("SET", EVIL, EVIL)
    client("HSET", b"\xff", "field", "1")
    client("LPUSH", "list", "a", "b")
    client("ZADD", "scores", 1, "x")
    client("XADD", "log", "1-1", "f", "v")
    client("SADD", "members", "m")
    page = Page(await house.ask("GET", "/browse"))
    assert page.names.count("script") == 1
    assert EVIL in page.text
    for key, value in (
        (EVIL, EVIL),
        (b"\xff", '"field" => '),
        ("list", '1) "b"'),
        ("scores", "x"),
        ("log", "1-1"),
        ("members", '1) "m"'),
    ):
        page = Page(await house.ask("GET", f"/browse?key={quote(key, safe='')}"))
        assert value in page.text
        assert '1) "0"' not in page.text  # a scan cursor
        assert page.names.count("script") == 1
    assert "No matching keys" in Page(await house.ask("GET", "/browse?prefix=none")).text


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


async def test_key_browser_links_preserve_binary_keys(house: HttpHarness) -> None:
    client, prefix = house.world.connect(), b"\xff &+/"
    for number in range(KEYS_PER_PAGE + 1):
        client("SET", prefix + b"%d" % number, "stored")
    page = Page(await house.ask("GET", f"/browse?prefix={quote(prefix)}"))
    *_, last_key, next_page = (str(value) for name, value in page.attributes if name == "href")
    assert "stored" in Page(await house.ask("GET", last_key)).text
    assert Page(await house.ask("GET", next_page)).text.count("no expiry") == 1


def test_panels_show_a_degraded_cluster_and_escape_its_values() -> None:
    shard = {"id": 1, "slots": "0-9", "leader-id": 0, "term": 2, "keys": None, "replicas": [1, 2]}
    series = Series("Memory", "B", [2048, 1536], 60)
    context = {
        "warnings": [EVIL],
        "status": {"node-id": 1},
        "members": [{"id": 2, "address": EVIL, "role": "voter", "reachable": 0, "lag": None, "snapshot": None}],
        "shards": [shard],
        "shards_by_node": {2: [shard]},
        "leader_counts": {2: 0},
        "plots": [(series, plot(series))],
        "migrations": [
            {"id": 1, "slots": "5", "from": 1, "to": 2, "state": "done", "percent": 100, "keys": 1234, "pause-us": 4200}
        ],
        "leader_changes": [],
        "clients": [],
        "slowlog": [[1, 0, 20_000, ["GET", EVIL], "127.0.0.1:1"]],
        "errors": [],
        "value_cache": [],
    }
    html = "".join(render_blocks("panels.html", context).values())
    assert "<script>" not in html
    for text in ("unreachable", "shard 1, no leader", "peak 2 kB in the last 2 min", "1,234", "4.2 ms", "GET &lt;"):
        assert text in html
