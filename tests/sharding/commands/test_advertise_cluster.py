"""With `advertise-cluster no`, a sharded cluster answers like a standalone Redis."""

from __future__ import annotations

import pytest

from redraft.config.settings import Settings
from redraft.errors import UserError
from support.fleet import say
from support.sentinel import started
from support.shards import PartiallyReplicatedWorld
from support.world import Client

DISABLED = "ERR This instance has cluster support disabled"


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2])
def test_the_cluster_is_hidden_on_every_path(node: int) -> None:
    fleet = started(world=PartiallyReplicatedWorld, advertise_cluster="no")
    fleet.pass_time(2000)
    client = fleet[node].connect()
    assert b"cluster_enabled:0" in client("INFO cluster")
    assert b"standalone" in client("HELLO")
    for words in ("SLOTS", "SHARDS", "NODES", "INFO", "KEYSLOT k", "HELP", "FAILOVER"):
        assert str(client(f"CLUSTER {words}")) == DISABLED
    for keys in ("a a", "a b"):
        client.ask(
            "MULTI", f"DEL {keys}", "CLUSTER INFO", "EXEC", f"EVAL return(redis.call('cluster','info')) 2 {keys}"
        )
        fleet.pass_time(200)
        *_, executed, script = client.replies()
        assert list(map(str, executed)) == ["0", DISABLED]
        assert str(script).startswith(DISABLED)
    assert say(fleet, client, "CLIENT REDIRECT PROXY", "CLUSTER KEYSLOT a")[1] == 15495
    client("CONFIG SET advertise-cluster yes")
    assert b"cluster_enabled:1" in client("INFO cluster")


def test_redirects_need_an_advertised_cluster(client: Client) -> None:
    conflict = "redirect moved needs advertise-cluster yes"
    with pytest.raises(UserError, match=conflict):
        Settings.from_command_line(["--redirect", "moved", "--advertise-cluster", "no"])
    client("CONFIG SET advertise-cluster no")
    assert conflict in str(client("CONFIG SET redirect moved"))
    assert client("CONFIG GET redirect")[1] == b"proxy"
    client("CONFIG SET redirect moved advertise-cluster yes")
    assert conflict in str(client("CONFIG SET advertise-cluster no"))
