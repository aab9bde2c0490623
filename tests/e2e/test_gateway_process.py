"""Gateways as real processes."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from threading import Event
from urllib.request import urlopen

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from redraft.cli.main import main
from support.certificates import Authority
from support.command_line import redraft, redraft_json
from support.processes import Server, free_port
from support.real_cluster import SECRET, RealCluster, eventually


def start(stack: ExitStack, directory: Path, *arguments: str) -> Server:
    server = Server(directory, *arguments)
    stack.callback(lambda: server.process.poll() is None and server.kill())
    return server


@pytest.mark.slow
def test_a_client_sees_no_error_while_the_seed_and_leader_is_killed(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    cluster, stop, counts = RealCluster(tmp_path, authority=authority), Event(), []
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        stack.callback(cluster.stop)
        stack.callback(stop.set)
        cluster.start_empty("--initial-shards", "2")
        seed = cluster.leader()
        options = ("--gateway", f"127.0.0.1:{cluster.ports[seed]}", "--cluster-secret", SECRET, "--tls-cluster", "yes")
        gateway = start(stack, tmp_path / "unused", *options, *authority.options("gateway")).wait_ready()
        client, large = gateway.client(retry=Retry(NoBackoff(), 0)), bytes(8 << 20)
        assert client.pipeline(transaction=False).set("large", large).getdel("large").execute() == [True, large]

        def count() -> None:
            while not stop.is_set():
                counts.append([client.incr("{b}own"), *client.pipeline().incr("a").incr("b").execute()])

        counting = pool.submit(count)
        eventually(lambda: counting.done() or len(counts) > 5)
        cluster.servers[seed].kill()
        enough = len(counts) + 5
        eventually(lambda: counting.done() or len(counts) > enough)
        stop.set()
        counting.result()
        assert counts == [[number] * 3 for number in range(1, len(counts) + 1)]
        assert gateway.stop() == 0
        assert not (tmp_path / "unused").exists()


@pytest.mark.slow
def test_a_gateway_of_one_node_serves_tools_and_stops_if_the_cluster_is_replaced(tmp_path: Path) -> None:
    with ExitStack() as stack:
        member = start(stack, tmp_path / "member").wait_ready()
        options = ("--gateway", f"127.0.0.1:{member.port}")
        refused = start(stack, tmp_path, *options, "--cluster-secret", "wrong")
        assert refused.wait() == 1
        assert "this node has a cluster-secret, but the cluster has none" in refused.output
        start(stack, tmp_path, *options).wait_ready().kill()
        gateway = start(stack, tmp_path, *options, "--http-port", "0").wait_ready()
        assert redis.RedisCluster("127.0.0.1", gateway.port).incr("a") == 1
        assert member.client().info("everything")["connected_gateways"] == 1
        assert gateway.client().info("everything")["is_gateway"] == 1
        for port in (member.port, gateway.port):
            for words in (["health"], ["health", "--here"], ["status"]):
                assert main([*words, "-a", f"127.0.0.1:{port}"]) == 0
        assert gateway.client().info()["db0"]["keys"] == 1
        for words in (["backup", "--to", tmp_path / "backup"], ["export", "--rdb", tmp_path / "a.rdb"], ["split", 1]):
            assert main([*map(str, words), "-a", f"127.0.0.1:{gateway.port}"]) == 0
        for path in ("readyz", "metrics", "", "browse"):
            with urlopen(f"http://127.0.0.1:{gateway.wait_http_port()}/{path}") as response:
                assert response.read()
        member.kill()
        start(stack, tmp_path / "other", "--port", str(member.port), "--bootstrap").wait_ready()
        assert gateway.wait() == 1
        assert "belongs to another cluster now" in gateway.output


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("--join 127.0.0.1:1", "join applies only to members"),
        ("--processes 2", "processes applies only to members"),
        ("--redirect moved", "redirect applies only to members"),
        ("--gateway-other-secret second", "gateway-other-secret needs cluster-secret"),
        ("--user app on", "has the cluster's users"),
        ("--gateway 127.0.0.1:1,nowhere", "gateway: "),
    ],
)
def test_conflicting_options_are_refused(options: str, error: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["server", "--check-config", "--gateway", "127.0.0.1:1", *options.split()]) == 2
    assert error in capsys.readouterr().err


@pytest.mark.slow
def test_tools_show_a_gateway_with_its_settings_certificate_and_secret(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    options = authority.options(
        "gateway", "--tls-port", str(free_port()), "--port", str(free_port()), "--http-port", "0"
    )
    authority.issue("gateway", expired=True)
    with ExitStack() as stack:
        member = start(stack, tmp_path / "member", "--cluster-secret", "old").wait_ready()
        at = ("-a", f"127.0.0.1:{member.port}")
        options += ["--gateway", at[1], "--cluster-secret", "old", "--on-unknown-outcome", "close"]
        gateway = start(stack, tmp_path / "unused", *options).wait_ready()
        address, url = f"127.0.0.1:{gateway.port}", f"http://127.0.0.1:{gateway.wait_http_port()}/"
        eventually(lambda: f"gateway {address}: a certificate in tls-cert-file expired" in redraft("health", *at)[1])
        assert [each["address"] for each in redraft_json("status", *at)["gateways"]] == [address]
        with urlopen(url) as page, urlopen(url + "metrics") as metrics:
            assert f"Gateway <small>{address}" in page.read().decode()
            assert b'redraft_certificate_expiring{option="tls-cert-file"} 1' in metrics.read()
        status, text = redraft("config", "get", "--diff", *at)
        assert (status, text.split()[-5:]) == (1, ["on-unknown-outcome", "-", address, "close", "(differs)"])
        for secret, accepted in (("old", "new"), ("new", "old")):
            change = ("cluster-secret", secret, "cluster-secret-accepted", accepted)
            assert redraft_json("config", "set", *change, *at)["outdated-gateways"] == [address]
        redraft_json("config", "set", "cluster-secret-accepted", "", *at)
        eventually(lambda: "at 127.0.0.1 failed to authenticate" in redraft("health", *at)[1])
        assert redraft("health", "--here", "--shards", "any", "-a", address)[0] != 0
