"""A real leader whose fsyncs never return."""

from __future__ import annotations

from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from support.command_line import redraft
from support.processes import START_SECONDS, Connection
from support.real_cluster import RealCluster, eventually, insist
from support.shims import build_shim

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(request, tmp_path):
    if (shim := build_shim("slow_fsync", tmp_path)) is None:
        pytest.skip("needs a C compiler")
    cluster = RealCluster(tmp_path)
    try:
        for node in cluster.ports:
            cluster.env = {"LD_PRELOAD": str(shim), "SLOW_FSYNC_FILE": str(tmp_path / f"fsync{node}")}
            cluster.start(node, "--http-port", "0")
        cluster.wait_settled()
        for node in cluster.ports:
            cluster.client(node).config_set("node-stall-timeout", 2000)
        yield cluster
    finally:
        cluster.stop()


def order(cluster, node, text):
    (cluster.directory / f"fsync{node}").write_text(text)


def expect_failover_and_recovery(cluster, sick):
    healthy = cluster.others(sick)[0]
    eventually(lambda: cluster.leaders(healthy)[0] in cluster.others(sick))
    assert insist(cluster.client(healthy), "SET", "key", "after")
    cause = f"node {sick} at 127.0.0.1:{cluster.ports[sick]} has a disk that does not respond"
    eventually(lambda: cause in redraft("health", "-a", f"127.0.0.1:{cluster.ports[healthy]}")[1])
    eventually(lambda: is_refused(cluster.ports[sick]))
    assert "disk" in redraft("health", "-a", f"127.0.0.1:{cluster.ports[sick]}")[1]
    with pytest.raises(HTTPError) as refusal:
        urlopen(f"http://127.0.0.1:{cluster.servers[sick].wait_http_port()}/readyz", timeout=START_SECONDS)
    with refusal.value as response:
        assert (response.status, b"the disk" in response.read()) == (503, True)
    order(cluster, sick, "0")
    eventually(lambda: redraft("health", "-a", f"127.0.0.1:{cluster.ports[sick]}")[0] == 0)
    assert insist(cluster.client(sick), "GET", "key") == b"after"


def is_refused(port):
    connection = Connection(port)
    try:
        return str(connection("GET", "key")).startswith("CLUSTERDOWN")
    except OSError, EOFError:
        return False
    finally:
        connection.close()


def test_an_idle_leader_finds_out_by_itself(cluster):
    order(cluster, sick := cluster.leader(), "HANG")
    expect_failover_and_recovery(cluster, sick)


@pytest.mark.parametrize("delay_us", [0, 20_000], ids=["in the event loop", "in a thread"])
def test_a_write_whose_fsync_hangs_ends_with_an_error_or_a_disconnect(cluster, delay_us):
    sick = cluster.leader()
    order(cluster, sick, str(delay_us))
    connection = Connection(cluster.ports[sick])
    for _ in range(50):  # the mean duration decides where fsyncs run
        connection("INCR", "count")
    order(cluster, sick, "HANG")
    try:
        assert str(connection("INCR", "count")).startswith("UNKNOWN")
    except EOFError:
        assert not delay_us
    connection.close()
    expect_failover_and_recovery(cluster, sick)
