"""The usage page, tested without a browser."""

from __future__ import annotations

from base64 import b64encode

import pytest
import trio

from redraft.acl.rules import parse_user
from redraft.common.usage import PrefixSize
from redraft.http import usage
from support.html_pages import EVIL, Page
from support.http_harness import HttpHarness
from support.shards import FourShardWorld


@pytest.fixture
async def site(nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> HttpHarness:
    monkeypatch.setattr(usage, "MIN_TRAFFIC_SECONDS", 0)
    site = HttpHarness(FourShardWorld())
    await nursery.start(site.run)
    return site


async def test_the_page_leads_from_a_prefix_to_its_keys(site: HttpHarness) -> None:
    client = site.world.connect()
    assert "No keys." in Page(await site.ask("GET", "/usage")).text
    client("SELECT 2")
    client("MSET", "café:1", "x" * 9000, "café:2", "x" * 9000, EVIL, "x")
    site.world.clock.ns += 1_000_000_000
    page = Page(await site.ask("GET", "/usage"))
    prefix, share, _, keys, _ = page.rows[0]
    assert (prefix, share, keys) == (r"caf\xc3\xa9:* db 2", "99%", "2")
    assert ["café:1 db 2", "1"] in page.rows  # a hot key
    assert page.names.count("script") == 1
    found = Page(await site.ask("GET", page.links[prefix.split()[0]]))
    assert [row[0] for row in found.rows] == ["café:1", "café:2"]


async def test_sizes_of_single_keys_and_traffic_need_their_rights(site: HttpHarness) -> None:
    site.world.connect()("MSET own:1 x other:secret x")
    site.world.node.users.replace_all([parse_user(b"ann", b"on >word ~own:* +@read")])
    page = Page(await site.ask("GET", "/usage", Authorization="Basic " + b64encode(b"ann:word").decode()))
    assert "own:1" in page.links
    assert "other:secret" not in page.text
    assert "needs the command HOTKEYS GET" in page.text


async def test_other_databases_need_select(site: HttpHarness) -> None:
    site.world.connect().pipeline("SET open:1 x", "SELECT 3", "SET payroll:1 x")
    default = parse_user(b"default", b"on nopass ~* +@all")
    for rule, is_shown in ((b"", False), (b" +select|1", False), (b" +select|3", True)):
        site.world.node.users.replace_all([default, parse_user(b"ann", b"on >word ~* +@all -select" + rule)])
        text = Page(await site.ask("GET", "/usage", Authorization="Basic " + b64encode(b"ann:word").decode())).text
        assert ("open:1" in text, "payroll" in text) == (True, is_shown)

    site.world.node.table.rename([("select", ""), ("hotkeys", "")])
    text = Page(await site.ask("GET", "/usage")).text
    assert ("needs the command HOTKEYS GET" in text, "payroll" in text) == (True, False)
    assert (await site.ask("GET", "/browse?db=3&key=payroll:1")).status == 404
    site.world.node.table.rename([("scan", "")])
    assert (await site.ask("GET", "/usage")).status == 404


def test_prefixes_are_grouped_by_their_first_name() -> None:
    sizes = {"bull:mail:*": 600, "bull:sms:*": 200, "bull:rare:*": 1, "cart:items:*": 100}
    sizes |= {f"user:{chr(97 + number % 26) * (1 + number // 26)}:*": 1 for number in range(99)}
    reported = [PrefixSize(0, prefix, size_bytes=size / 2) for prefix, size in sizes.items()] * 2
    rows = usage.prefix_rows(reported, lambda row: [row.size_bytes])
    assert [(row.prefix, row.is_child, row.share) for row in rows] == [
        ("bull:*", False, 0.801),
        ("bull:mail:*", True, 0.6),
        ("bull:sms:*", True, 0.2),
        ("cart:items:*", False, 0.1),
        ("user:*", False, 0.099),
    ]


def test_a_prefix_includes_the_longer_ones_that_it_covers() -> None:
    sizes = {"shop:order:*": 100, "shop:order:paid:*": 99, "shop:order:rare:*": 1, "shop:cart:*": 150}
    reported = [PrefixSize(0, prefix, size_bytes=size) for prefix, size in sizes.items()]
    rows = usage.prefix_rows(reported, lambda row: [row.size_bytes])
    assert [(row.prefix, *row.figures) for row in rows] == [
        ("shop:*", 350), ("shop:order:*", 200), ("shop:cart:*", 150), ("shop:order:paid:*", 99),
    ]  # fmt: skip
