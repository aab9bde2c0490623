"""Real nodes and gateways take their settings from the cluster."""

from contextlib import ExitStack

import pytest

from support.command_line import redraft
from support.processes import Connection, Server, free_port
from support.real_cluster import eventually


@pytest.fixture
def start(tmp_path):
    def start(name, *options):
        port = ports.setdefault(name, free_port())
        server = Server(tmp_path / name, "--port", str(port), "--cluster-secret", "s", *options)
        stack.callback(server.kill)
        return server.wait_ready()

    ports = {}
    with ExitStack() as stack:
        yield start


def setting(server, name):
    return Connection(server.port)("CONFIG", "GET", name)[1].decode()


def test_a_joining_node_and_a_gateway_need_only_an_address_and_the_secret(start):
    first = start("a", "--recommended", "--bootstrap", "--databases", "32", "--rename-command", "keys", "")
    address = f"127.0.0.1:{first.port}"
    joined, gateway = start("b", "--join", address, "--once-limit", "7"), start("g", "--gateway", address)
    for each in (joined, gateway):
        assert (setting(each, "advertise-cluster"), setting(each, "databases")) == ("no", "32")
        assert "unknown command" in str(Connection(each.port)("KEYS", "*"))
    eventually(lambda: "once-limit differs" in redraft("health", "-a", address)[1])
    eventually(lambda: "configuration of node 2" in redraft("config", "set", "once-limit", 5, "-a", address)[1])
    assert redraft("config", "set", "replicas", 1, "once-window", 9, "-a", address)[0] == 0
    eventually(lambda: setting(gateway, "once-window") == "9" and setting(joined, "replicas") == "1")
    first.kill()
    joined.kill()
    alone = start("b")
    assert [setting(alone, name) for name in ("once-window", "on-unknown-outcome")] == ["9", "close"]


def test_an_option_that_is_removed_returns_to_its_default(start):
    start("a", "--bootstrap", "--databases", "32", "--rename-command", "keys", "").kill()
    again = start("a")
    assert setting(again, "databases") == "16"
    assert Connection(again.port)("KEYS", "*") == []
