"""The pages for people, without a browser."""

from __future__ import annotations

import json
from html.parser import HTMLParser
from urllib.parse import quote, urlencode

import pytest
import trio

from redraft.http.markup import Html, element
from support.http_house import Answer, HttpHouse
from support.shards import WorldOfFour

EVIL = "<script>alert(1)</script>"


class Page(HTMLParser):
    """A page read strictly: each element is closed where it should be."""

    VOID = ("meta", "link", "input")

    def __init__(self, answer: Answer) -> None:
        super().__init__()
        self.open: list[str] = []
        self.names: list[str] = []
        self.text = ""
        assert answer.headers["content-type"].startswith("text/html")
        self.feed(answer.body.decode())
        assert not self.open

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.names.append(tag)
        if tag not in self.VOID:
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.text += data + " "


@pytest.fixture
async def house(nursery: trio.Nursery) -> HttpHouse:
    house = HttpHouse(WorldOfFour())
    await nursery.start(house.run)
    return house


async def post(house: HttpHouse, path: str, **fields: str) -> Answer:
    return await house.ask("POST", path, urlencode(fields).encode())


async def test_the_first_page_says_how_it_is(house: HttpHouse) -> None:
    page = Page(await house.ask("GET", "/"))
    assert "Well: the node is alone, and each of 4 shards has a leader." in page.text
    assert "leads 4 of 4" in page.text
    assert "no other was known" in page.text
    assert "No client was answered with an error." in page.text
    client = house.world.connect()
    client("HSET", "odd")
    client("CLIENT", "SETNAME", "<worker>")
    shown = " ".join(Page(await house.ask("GET", "/")).text.split())
    assert "ERR 1" in shown
    assert "<worker> client|setname" in shown
    house.world.node.wall_clocks.is_wrong = True
    assert "the clock of this node is wrong" in Page(await house.ask("GET", "/")).text


async def test_changes_come_by_themselves(house: HttpHouse) -> None:
    stream = await trio.open_tcp_stream("127.0.0.1", house.http.port)
    await stream.send_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
    data = b""
    with trio.fail_after(60):
        while b"\n\n" not in data.partition(b"data: ")[2]:
            data += await stream.receive_some()
    parts = json.loads(data.partition(b"data: ")[2].partition(b"\n\n")[0])
    assert {"verdict", "map", "shards"} <= parts.keys()
    await stream.aclose()


async def test_keys_can_be_looked_at_whatever_they_are(house: HttpHouse) -> None:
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
        (b"\xff", "field"),
        ("list", '1) "b"'),
        ("scores", "x"),
        ("log", "1-1"),
        ("members", "m"),
    ):
        page = Page(await house.ask("GET", f"/browse?key={quote(key, safe='')}"))
        assert value in page.text
        assert page.names.count("script") == 1
    assert "no such keys" in Page(await house.ask("GET", "/browse?prefix=none")).text


async def test_a_line_is_a_command_that_leaves_nothing_behind(house: HttpHouse) -> None:
    page = Page(await post(house, "/command", line=r"SET 'a b' '\x00x'"))
    assert '"OK"' in page.text or "OK" in page.text
    assert house.world.connect()("GET", "a b") == b"\0x"
    for line, answer in (
        ("SELECT 1", "OK"), ("SUBSCRIBE c", ""), ("MULTI", "OK"), ("NOSUCH", "(error) ERR unknown command"),
        ("SET 'a", "no command"), ("", ""),
    ):  # fmt: skip
        assert answer in Page(await post(house, "/command", line=line)).text
    assert (await house.ask("GET", "/kv/a%20b")).body == b"\0x"


async def test_an_action_is_confirmed_first(house: HttpHouse) -> None:
    assert "hands over what it leads" in Page(await house.ask("GET", "/do/remove?which=7")).text
    answer = await post(house, "/do/remove?which=7")
    assert (answer.status, "node 7 is not a member" in Page(answer).text) == (409, True)
    for path in ("/do/remove", "/do/remove?which=x", "/do/rebalance?which=1", "/do/shutdown"):
        assert (await house.ask("GET", path)).status == 404


async def test_a_page_of_another_site_cannot_press_the_buttons(house: HttpHouse) -> None:
    answer = await house.ask("POST", "/command", b"line=FLUSHALL", Origin="http://evil.example")
    assert answer.status == 403
    assert "frame-ancestors 'none'" in (await house.ask("GET", "/")).headers["content-security-policy"]


async def test_a_browser_says_that_the_button_is_of_this_site(house: HttpHouse) -> None:
    policy = (await house.ask("GET", "/command")).headers["referrer-policy"]
    # What a browser sends with a form: https://fetch.spec.whatwg.org/#append-a-request-origin-header
    origin = "null" if policy == "no-referrer" else f"http://127.0.0.1:{house.http.port}"
    assert (await house.ask("POST", "/command", b"line=PING", Origin=origin)).status == 200


def test_text_is_escaped_and_markup_is_not() -> None:
    assert element("p", EVIL + '"', title='"') == '<p title="&quot;">&lt;script&gt;alert(1)&lt;/script&gt;&quot;</p>'
    assert element("p", Html("<b>x</b>") + "<") == "<p><b>x</b>&lt;</p>"
