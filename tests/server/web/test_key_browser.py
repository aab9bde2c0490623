"""The key browser, tested without a browser."""

from __future__ import annotations

from base64 import b64encode
from random import Random
from unittest.mock import AsyncMock
from urllib.parse import quote, urlencode

import pytest
import trio

from redraft.acl.rules import parse_user
from redraft.http.browser import edits, key_list, key_page
from redraft.http.browser.key_list import KEYS_PER_PAGE
from redraft.http.plots import format_quantity
from redraft.http.stored_text import needs_escapes, parsed, shown
from redraft.keyspace.scan_index import POSITIONS
from support.html_pages import EVIL, Page
from support.http_harness import Answer, HttpHarness
from support.shards import FourShardWorld
from support.world import Client


@pytest.fixture
async def site(nursery: trio.Nursery) -> HttpHarness:
    site = HttpHarness(FourShardWorld())
    await nursery.start(site.run)
    return site


@pytest.fixture
def client(site: HttpHarness) -> Client:
    return site.world.connect()


async def visit(site: HttpHarness, url: str, **headers: str) -> Page:
    answer = await site.ask("GET", url, **headers)
    assert answer.status == 200, answer.body
    page = Page(answer)
    assert page.names.count("script") == 1
    return page


async def all_rows(site: HttpHarness, url: str, link: str) -> list[list[str]]:
    """The rows of a page and of all that follow it."""
    page = await visit(site, url)
    return page.rows + (await all_rows(site, page.links[link], link) if link in page.links else [])


async def submit(site: HttpHarness, url: str, fields: dict[str, str], **headers: str) -> Answer:
    return await site.ask("POST", url, urlencode(fields).encode(), **headers)


async def edit(site: HttpHarness, url: str, action: str = "save", **changes: str) -> int:
    return (await submit(site, url, (await visit(site, url)).fields | {"action": action, **changes})).status


async def test_a_search_takes_a_pattern_or_a_prefix(site: HttpHarness, client: Client) -> None:
    client("MSET", *[word for number in range(130) for word in (f"session:{number}", "x")], "other:1", "x", "a*b", "x")
    client("RPUSH session:list a")

    async def found(query: str) -> list[str]:
        return sorted(row[0] for row in await all_rows(site, f"/browse?{query}", "Next page"))

    ones = sorted(f"session:{number}" for number in range(130) if str(number).startswith("1"))
    assert await found("match=session:1*") == await found("match=session:1") == await found("prefix=session:1") == ones
    assert await found("match=*:1") == ["other:1", "session:1"]
    assert await found("prefix=a*") == ["a*b"]
    assert await found("match=session:*&type=list") == ["session:list"]
    assert len(await found("")) == 133
    assert "No matching keys." in (await visit(site, "/browse?match=none")).text
    assert (await site.ask("GET", "/browse?type=nothing")).status == 400


async def test_an_unfinished_search_says_so_and_finds_a_whole_name(
    site: HttpHarness, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_list, "scan_page", AsyncMock(side_effect=lambda *_: ([], POSITIONS // 4)))
    client("SET name x")
    page = await visit(site, "/browse?match=nam")
    assert "No matching keys in this part of the database." in page.text
    assert "covered about 25%" in page.text
    assert "Next page" in page.links
    assert [row[0] for row in (await visit(site, "/browse?match=name")).rows] == ["name"]


async def test_a_row_has_the_type_length_size_and_ttl(site: HttpHarness, client: Client) -> None:
    client("SET", "text", "x" * 5000, "EX", 7200)
    client.pipeline("RPUSH jobs a b c", "XADD log 1-1 f v", "XADD log 1-2 f v")
    jobs, log, text = (await visit(site, "/browse")).rows
    assert (jobs[:3], jobs[4], log[2]) == (["jobs", "list", "3 elements"], "no expiry", "2 entries")
    assert (text[:3], text[4]) == (["text", "string", "5,000 bytes"], "2 h")
    assert text[3] == format_quantity(client("MEMORY USAGE text"), "B")


async def test_each_database_is_browsed_and_changed_by_itself(site: HttpHarness, client: Client) -> None:
    client.pipeline("SET k zero", "SELECT 3", "SET k three", "SET only 1")
    page = await visit(site, "/browse?db=3")
    assert [row[0] for row in page.rows] == ["k", "only"]
    assert "Database 3 (2 keys)" in page.text
    key = await visit(site, page.links["k"])
    assert await edit(site, key.links["Edit the value"], value="new") == 303
    assert client.pipeline("GET k", "SELECT 0", "GET k") == [b"new", b"OK", b"zero"]
    assert (await site.ask("GET", "/kv/k")).body == b"zero"  # on a pooled connection
    assert (await site.ask("GET", "/browse?db=16")).status == 400


@pytest.mark.parametrize(
    ("command", "words"),
    [("RPUSH k", "{}"), ("SADD k", "{}"), ("HSET k", "{0} {0}"), ("ZADD k", "{0} {0}"), ("XADD k", "")],
)
async def test_the_pages_of_a_collection_show_every_item(
    site: HttpHarness, client: Client, monkeypatch: pytest.MonkeyPatch, command: str, words: str
) -> None:
    monkeypatch.setattr(key_page, "ITEMS_PER_PAGE", 10)
    client("CONFIG SET hash-max-listpack-entries 4 set-max-intset-entries 4")
    client.pipeline(*[f"{command} {words.format(number) or f'{number}-0 f v'}" for number in range(1, 31)])
    assert " of 30" in (await visit(site, "/browse?key=k")).text
    rows = await all_rows(site, "/browse?key=k", "Next")
    names = [row[-1] if command == "RPUSH k" else row[0].removesuffix("-0") for row in rows]
    assert sorted(map(int, names)) == [*range(1, 31)]


async def test_large_values_are_shown_in_parts(site: HttpHarness, client: Client) -> None:
    client("SET", "text", "é" * 40_000 + "end")
    page = await visit(site, "/browse?key=text")
    assert "Bytes 1 to 32,768 of 80,003" in page.text
    assert "éend" in (await visit(site, page.links["Last"])).text
    client("SET", "text", "a" + "é" * 20_000)
    pages = [(await visit(site, f"/browse?key=text&start={start}")).text for start in (0, 32_768)]
    assert (sum(text.count("é") for text in pages), "Binary" in "".join(pages)) == (20_000, False)
    client("RPUSH", "jobs", *["é" * 150_000] * 5)
    rows = (await visit(site, "/browse?key=jobs")).rows
    assert (len(rows), rows[0][1]) == (3, "é" * 200 + "… (300,000 bytes)")
    page = await visit(site, "/browse/edit?key=jobs&item=0")
    assert "cannot be edited here" in page.text
    assert ("value", "save") not in page.attributes


async def test_stored_text_stays_text(site: HttpHarness, client: Client) -> None:
    evil = f'"></textarea></pre>{EVIL}'
    client("SET", evil, evil)
    client("HSET", b"\xff &+/", evil, evil)
    client("XADD", "log", "1-1", evil, evil)
    client("JSON.SET", "document", "$", '{"a": "<script>"}')
    client("SET", "", "unnamed")
    pending, seen = ["/browse"], {}
    while pending:
        url = pending.pop()
        page = seen[url] = await visit(site, url)
        pending += {link for link in page.links.values() if link.startswith("/browse")} - seen.keys()
    assert sum(evil in page.text for page in seen.values()) >= 8
    assert "unnamed" in seen["/browse?key="].text
    assert '{"a":"<script>"}' in seen["/browse?key=document"].text


async def test_links_preserve_binary_keys(site: HttpHarness, client: Client) -> None:
    prefix = b"\xff &+/*"
    client("MSET", *[word for number in range(KEYS_PER_PAGE + 1) for word in (prefix + b"%d" % number, "stored")])
    page = await visit(site, f"/browse?prefix={quote(prefix)}")
    assert "stored" in (await visit(site, page.links[page.rows[0][0]])).text
    assert len((await visit(site, page.links["Next page"])).rows) == 1


@pytest.mark.parametrize(
    ("setup", "query", "value", "read", "expected"),
    [
        ("SET k old EX 100", "", "new", "GET k", b"new"),
        ("HSET k f old", "&item=f", "new", "HGET k f", b"new"),
        ("RPUSH k a b", "&item=1", "new", "LRANGE k 0 -1", [b"a", b"new"]),
        ("ZADD k 1 m", "&item=m", "2.5", "ZSCORE k m", b"2.5"),
        ("JSON.SET k $ [1]", "", "[2]", "JSON.GET k", b"[2]"),
    ],
)
async def test_a_value_is_edited_and_keeps_its_ttl(
    site: HttpHarness, client: Client, setup: str, query: str, value: str, read: str, expected: object
) -> None:
    client.pipeline(setup, "EXPIRE k 100")
    assert await edit(site, f"/browse/edit?key=k{query}", value=value) == 303
    assert client.pipeline(read, "TTL k") == [expected, 100]


@pytest.mark.parametrize(
    ("setup", "item", "length"),
    [
        (["HSET k a 1 b 2"], "a", "HLEN"),
        (["RPUSH k a b"], "1", "LLEN"),
        (["SADD k a b"], "a", "SCARD"),
        (["ZADD k 1 a 2 b"], "a", "ZCARD"),
        (["XADD k 1-1 f v", "XADD k 1-2 f v"], "1-1", "XLEN"),
    ],
)
async def test_an_item_is_deleted(site: HttpHarness, client: Client, setup: list[str], item: str, length: str) -> None:
    client.pipeline(*setup)
    url = f"/browse/edit?key=k&item={item}"
    assert await edit(site, url, "delete") == 303
    assert client(length, "k") == 1
    assert (await site.ask("GET", url)).status == 404


async def test_an_edited_field_keeps_its_own_ttl(site: HttpHarness, client: Client) -> None:
    client.pipeline("HSET k a 1", "HEXPIRE k 100 FIELDS 1 a")
    assert await edit(site, "/browse/edit?key=k&item=a", value="2") == 303
    assert client.pipeline("HGET k a", "HTTL k FIELDS 1 a") == [b"2", [100]]


async def test_the_chosen_one_of_equal_elements_is_deleted(site: HttpHarness, client: Client) -> None:
    client("RPUSH k a b a c a")
    url = "/browse/edit?key=k&item=2"
    fields = (await visit(site, url)).fields | {"action": "delete"}
    default = parse_user(b"default", b"on nopass ~* +@all")
    site.world.node.users.replace_all([default, parse_user(b"ann", b"on >word ~* +@all -multi")])
    login = {"Authorization": "Basic " + b64encode(b"ann:word").decode()}
    assert (await submit(site, url, fields, **login)).status == 403
    assert (await submit(site, url, fields)).status == 303
    assert client("LRANGE k 0 -1") == [b"a", b"b", b"c", b"a"]


@pytest.mark.parametrize("value", [b"\nline\n", b"a\r\nb", b"\xff\0\\x41", "é\u0085".encode(), b"C:\\x41", b""])
async def test_saving_an_unchanged_form_changes_no_byte(site: HttpHarness, client: Client, value: bytes) -> None:
    client("SET", "k", value)
    assert await edit(site, "/browse/edit?key=k") == 303
    assert client("GET k") == value


def test_any_bytes_survive_the_conversion_to_text() -> None:
    random = Random(1)
    for _ in range(2000):
        value = bytes(random.choices(b"\\x41\r\n\0\xc3\xa9\xc2\x85\xed\xb2\x80 ", k=random.randrange(8)))
        assert parsed(shown(value).replace("\n", "\r\n"), is_escaped=needs_escapes(value)) == value


async def test_an_edit_does_not_overwrite_a_newer_value(site: HttpHarness, client: Client) -> None:
    client("RPUSH jobs first second")
    url = "/browse/edit?key=jobs&item=0"
    fields = (await visit(site, url)).fields
    client("LPOP jobs")
    for action in ("save", "delete"):
        assert (await submit(site, url, fields | {"action": action})).status == 409
    assert client("LRANGE jobs 0 -1") == [b"second"]


async def test_a_write_between_the_comparison_and_the_change_is_kept(
    site: HttpHarness, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    client("SET k old")
    fields, digest = (await visit(site, "/browse/edit?key=k")).fields, edits._digest
    monkeypatch.setattr(edits, "_digest", lambda value: client("SET k theirs") and digest(value))
    assert (await submit(site, "/browse/edit?key=k", fields | {"action": "save"})).status == 409
    assert client("GET k") == b"theirs"


async def test_bad_input_changes_nothing(site: HttpHarness, client: Client) -> None:
    client("SET", "k", b"\xff")
    client.pipeline("ZADD z 1 m", "JSON.SET j $ 1")
    assert await edit(site, "/browse/edit?key=k", value="\\q") == 400
    assert await edit(site, "/browse/edit?key=k", "delete") == 400
    assert await edit(site, "/browse/edit?key=z&item=m", value="many") == 400
    assert await edit(site, "/browse/edit?key=j", value="{") == 400
    for fields in ({"seconds": "0"}, {"seconds": "-1"}, {"seconds": "nan"}, {"seconds": "soon"}, {}):
        assert (await submit(site, "/browse/ttl?key=k", fields)).status == 400
    assert (await site.ask("GET", "/browse?key=z&start=1-1")).status == 400
    assert client.pipeline("GET k", "TTL k", "ZSCORE z m", "JSON.GET j") == [b"\xff", -1, b"1", b"1"]


async def test_a_ttl_is_set_and_removed_and_a_key_deleted(site: HttpHarness, client: Client) -> None:
    client("SET k 1")
    for seconds, ttl in (("90", 90), ("", -1)):
        assert (await submit(site, "/browse/ttl?key=k", {"seconds": seconds})).status == 303
        assert client("TTL k") == ttl
    url = (await visit(site, "/browse?key=k")).links["Delete the key…"]
    assert "cannot be undone" in (await visit(site, url)).text
    assert client("EXISTS k") == 1
    assert (await submit(site, url, {})).status == 303
    assert (client("EXISTS k"), (await site.ask("GET", "/browse?key=k")).status) == (0, 404)


async def test_a_user_changes_only_what_its_rules_allow(site: HttpHarness, client: Client) -> None:
    client("SET k old")
    login = {"Authorization": "Basic " + b64encode(b"ann:word").decode()}
    fields = (await visit(site, "/browse/edit?key=k")).fields | {"action": "save", "value": "new"}
    default = parse_user(b"default", b"on nopass ~* +@all")

    site.world.node.users.replace_all([default, parse_user(b"ann", b"on >word ~* +@read")])
    page = await visit(site, "/browse?key=k", **login)
    assert not page.links.keys() & {"Edit the value", "Delete the key…"}
    assert "form" not in page.names
    assert (await submit(site, "/browse/edit?key=k", fields, **login)).status == 403
    assert (await site.ask("GET", "/browse?db=1", **login)).status == 403
    assert client("GET k") == b"old"

    site.world.node.users.replace_all([default, parse_user(b"ann", b"on >word ~* +@read +set")])
    assert (await submit(site, "/browse/edit?key=k", fields, **login)).status == 303
    assert client("GET k") == b"new"


async def test_no_byte_is_lost_between_a_binary_page_and_one_of_text(site: HttpHarness, client: Client) -> None:
    client("SET", "k", b"\0" + b"a" * 32766 + "é".encode() + b"tail")
    assert r"a\xc3\xa9" in (await visit(site, "/browse?key=k")).text.replace("é", r"\xc3\xa9")


async def test_without_transactions_only_single_commands_are_offered(site: HttpHarness, client: Client) -> None:
    client("RPUSH k a b")
    site.world.node.table.rename([("multi", "")])
    url = "/browse/edit?key=k&item=0"
    assert await edit(site, url, value="new") == 303
    assert "Delete" not in (await visit(site, url)).text
    assert await edit(site, url, "delete") == 404
    assert client("LRANGE k 0 -1") == [b"new", b"b"]
