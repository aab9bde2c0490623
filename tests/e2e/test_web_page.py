"""The web page of a real cluster, in headless Chromium."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from support import browser
from support.processes import free_port
from support.real_cluster import RealCluster, eventually, insist

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not browser.IS_THERE, reason="chromium and chromedriver are not installed"),
]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[RealCluster]:
    cluster = RealCluster(tmp_path)
    yield cluster
    cluster.stop()


def test_an_open_page_follows_the_cluster_through_an_outage(cluster: RealCluster, tmp_path: Path) -> None:
    port, shards = str(free_port()), ("--initial-shards", "2")
    for node in cluster.ports:
        cluster.start(node, *shards, "--http-port", port if node == 1 else "-1")
    cluster.wait_settled()
    url = f"http://127.0.0.1:{port}"
    with browser.Browser(tmp_path / "browser") as chromium:

        def shows(selector: str, text: str) -> None:
            script = f"return document.querySelector('{selector}')?.innerText ?? ''"
            eventually(lambda: text in " ".join(chromium.run(script).split()))

        def click(selector: str) -> None:
            chromium.run(f"document.querySelector('{selector}').click()")

        chromium.open(url)
        shows(".live #verdict", "Healthy: all 3 nodes")
        insist(cluster.client(2), "MSET", *(word for number in range(1234) for word in (f"{{a}}{number}", "1")))
        shows("#shards", "1,234")
        shows("#slots", "highest: shard 2")
        for width in (340, 1400):
            chromium.resize(width, 800)
            assert chromium.run("return document.documentElement.scrollWidth <= innerWidth")
        click("#shards a")
        shows("h1", "Transfer the leadership of shard")
        click("button")
        shows("main", "Done.")
        chromium.open(f"{url}/browse?prefix=%7Ba%7D12")
        assert chromium.run("return document.querySelectorAll('tbody tr').length") == 45
        chromium.open(f"{url}/browse?match=%7Ba%7D1%3F")
        shows("main", "10 keys on this page")
        stored = b"\n</textarea><img src=x>\n"
        cluster.client(2).set("note", stored, ex=1000)
        chromium.open(f"{url}/browse/edit?key=note")
        chromium.run("document.querySelector('textarea').value += 'é'")
        click("[value=save]")
        shows("pre", "<img src=x> é")
        assert cluster.client(3).get("note") == stored + "é".encode()
        for path in ("browse?key=note", "browse", "usage"):
            chromium.resize(340, 800)
            chromium.open(f"{url}/{path}")
            assert chromium.run("return document.documentElement.scrollWidth <= innerWidth")
        shows("#sizes", "1,234")
        chromium.open(url)
        chromium.run("const list = document.querySelector('[name=node]'); list.value = 2; list.onchange()")
        eventually(lambda: "node=2" in chromium.run("return location.search"))
        chromium.open(f"{url}/command")
        chromium.run("document.querySelector('[name=line]').value = 'PING'")
        click("button")
        shows("pre", "PONG")
        chromium.open(url)
        eventually(lambda: chromium.run("return document.querySelector('#plots path').getAttribute('d')"))
        eventually(lambda: chromium.run("return !document.querySelector('#plots .empty')"))  # all nodes report

        cluster.servers[3].kill()
        shows("#summary", "Unavailable shards 0 of 2 Under-replicated shards 2 of 2 Nodes up 2 of 3")
        shows("#plots", "No report from node 3")
        cluster.servers[2].kill()
        shows("#summary", "Unavailable shards 2 of 2")
        shows("#verdict", "The cluster is not serving")
        assert chromium.complaints() == []
        cluster.servers[1].kill()
        shows(".stale #verdict", "not serving")
        cluster.start(1, *shards, "--http-port", port)
        shows(".live #verdict", "not serving")
