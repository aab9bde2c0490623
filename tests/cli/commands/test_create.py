"""`redraft cluster create` sends no invitation for a cluster that cannot bootstrap, since nodes would wait forever."""

from __future__ import annotations

import json
import shlex
import socket
import ssl
from itertools import chain, repeat
from unittest.mock import MagicMock, Mock

import msgspec
import pytest

from redraft.cli.commands import create
from redraft.cli.common.client import RefusedError, Tls
from redraft.cli.common.health_check import DEGRADED, HEALTHY, NO_LEADER
from redraft.cluster.reports import NodeReport
from redraft.error_codes import LEVEL_TOO_LOW
from redraft.errors import EXIT_REFUSED, EXIT_UNKNOWN_OUTCOME, EXIT_UNREACHABLE, UserError
from redraft.node.base.credentials import Cluster

RECOMMENDED = [b"recommended", b"yes"]


@pytest.fixture
def waited(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    seconds: list[float] = []
    monkeypatch.setattr(create, "time", Mock(sleep=seconds.append, monotonic=lambda: sum(seconds)))
    return seconds


@pytest.mark.parametrize(
    ("addresses", "message"),
    [
        (("127.0.0.1:1", "127.0.0.1:1"), "a node is named twice"),
        (("localhost:1", "127.0.0.1:2", "127.0.0.1:1"), "a node is named twice"),
        (
            ("10.0.0.1", "127.0.0.1"),
            "127.0.0.1:6379 is a loopback address; use an address that the other nodes can reach",
        ),
        (("10.0.0.1:", "10.0.0.2"), "'10.0.0.1:' is not HOST:PORT"),
    ],
)
def test_an_invalid_node_list_is_rejected(addresses: tuple[str, ...], message: str) -> None:
    with pytest.raises(UserError, match=message) as raised:
        create.run(["create", *addresses])
    assert raised.value.exit_code == 2


def test_a_starting_node_is_awaited_until_a_timeout(waited: list[float], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(create, "_wait_for_leaders", Mock())
    refused, node = UserError("no node answers at a:1", exit_code=EXIT_UNREACHABLE), Mock(password="")
    monkeypatch.setattr(create, "connect_any", Mock(side_effect=[refused, refused, node]))
    create.create(["a:1"], 1, 3, "", None)
    node.assert_called_with("REDRAFT", "FOUND", "1", "1=a:1", "1", "3")
    monkeypatch.setattr(create, "connect_any", Mock(side_effect=refused))
    with pytest.raises(UserError, match="no node answers at a:1"):
        create.create(["a:1"], 1, 3, "", None)


@pytest.mark.parametrize(
    ("step", "outcome", "is_waited_for"),
    [
        ("connect", ConnectionRefusedError(), True),
        ("connect", socket.gaierror(), True),
        ("handshake", ssl.SSLEOFError(), True),
        ("receive", b"", True),
        ("handshake", ssl.SSLCertVerificationError("certificate verify failed"), False),
        ("receive", ssl.SSLError("tlsv1 alert unknown ca"), False),
        ("receive", b"HTTP/1.1 400 Bad Request\r\n", False),
    ],
)
def test_only_a_node_that_is_not_up_yet_is_retried(
    step: str, outcome: OSError | bytes, is_waited_for: bool, waited: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A proxy in front of a starting node accepts the connection and closes it."""
    connect, context = Mock(), Mock()
    steps = {"connect": connect, "handshake": context.wrap_socket, "receive": context.wrap_socket.return_value.recv}
    steps[step].side_effect = outcome if isinstance(outcome, OSError) else lambda _: outcome
    monkeypatch.setattr(socket, "create_connection", connect)
    monkeypatch.setattr(Tls, "context", lambda _: context)
    with pytest.raises(UserError) as raised:
        create.create(["a:1"], 1, 3, "", Tls())
    assert (raised.value.exit_code, bool(waited)) == (EXIT_UNREACHABLE, is_waited_for)


@pytest.mark.parametrize(("nodes", "shards", "replicas"), [(1, 1, 1), (5, 1, 5), (2, 4, 2), (5, 4, 3)])
def test_json_reports_the_actual_replica_count(
    nodes: int, shards: int, replicas: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(create, "create", Mock())
    monkeypatch.setattr(create, "NodeClient", MagicMock())
    create.run(["create", *(f"127.0.0.1:{n + 1}" for n in range(nodes)), "--shards", str(shards), "--json"])
    assert json.loads(capsys.readouterr().out)["replicas"] == replicas


@pytest.mark.parametrize("final", [HEALTHY, DEGRADED])
def test_creation_waits_until_the_health_check_finds_all_leaders(
    final: str, waited: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    """REDRAFT SHARDS omits the metadata group, whose leader the health check also requires."""
    connection = MagicMock()
    connection.__enter__.return_value = Mock(return_value=[[b"leader-id", 1]])
    monkeypatch.setattr(create, "connect_any", Mock())
    monkeypatch.setattr(create, "NodeClient", Mock(return_value=connection))
    reports = [Mock(state=state) for state in (NO_LEADER, NO_LEADER, final)]
    monkeypatch.setattr(create, "check_cluster", Mock(side_effect=reports))
    create.create(["a:1"], 2, 3, "", None)
    assert len(waited) == 2


@pytest.mark.parametrize("flags", ["", " --tls", " --tls --cacert 'my ca.pem' --cert c.pem --key k.pem --user admin"])
def test_the_hint_repeats_the_access_options_except_the_password(
    flags: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(create, "create", Mock())
    monkeypatch.setattr(create, "NodeClient", MagicMock())
    create.run(shlex.split(f"create 127.0.0.1:1 --password secret{flags}"))
    assert capsys.readouterr().out.endswith(f"; try: redraft shards -a 127.0.0.1:1{flags}\n")


@pytest.mark.usefixtures("waited")
@pytest.mark.parametrize(("own", "placed"), [(b"3", 3), (b"4", 4), (b"7", 5), (b"all", 5)])
def test_one_shard_with_the_recommended_settings_reports_the_replicas_of_its_nodes(own: bytes, placed: int) -> None:
    node = Mock(side_effect=chain([RECOMMENDED, [b"replicas", b"all"]], repeat([b"replicas", own])))
    assert create._replicas_of_one_shard(node, None, 5) == placed


def test_the_requested_replicas_are_set_once_the_feature_level_allows(waited: list[float]) -> None:
    too_early = RefusedError("ERR " + LEVEL_TOO_LOW.message(command="redraft|configure", level=2, current=1))
    node = Mock(side_effect=[RECOMMENDED, too_early, too_early, b"OK"])
    assert (create._replicas_of_one_shard(node, 5, 5), len(waited)) == (5, 2)
    node.assert_called_with("REDRAFT", "CONFIGURE", "replicas", "5")
    with pytest.raises(RefusedError, match="NOPERM"):
        create._replicas_of_one_shard(Mock(side_effect=[RECOMMENDED, RefusedError("NOPERM")]), 5, 5)
    with pytest.raises(RefusedError, match="needs feature level"):
        create._replicas_of_one_shard(Mock(side_effect=chain([RECOMMENDED], repeat(too_early))), 5, 5)


@pytest.mark.parametrize(
    ("first", "second", "message"),
    [
        ("//", "s//", "missing cluster secret: b:1 has a cluster-secret, but a:1 has none"),
        ("s/p/", "/p/", "missing cluster secret: a:1 has a cluster-secret, but b:1 has none"),
        ("/p/", "//", "missing password: a:1 has a requirepass, but b:1 has none"),
        ("s/p/", "t/p/", "wrong cluster secret: b:1 has a cluster-secret that a:1 does not have"),
        ("s//t", "t//s", "not every Raft group has a leader yet"),
    ],
)
def test_nodes_that_reject_each_others_keys_are_named_before_the_timeout(
    first: str, second: str, message: str, waited: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node's options are SECRET/PASSWORD/ACCEPTED."""

    def connect(address: str, *_: object) -> MagicMock:
        key_ids = Cluster("id", *(first if address == "a:1" else second).encode().split(b"/")).key_ids()
        replies = {
            "SHARDS": [[b"leader-id", 0]],
            "STATUS": [b"cluster-id", b"id"],
            "REPORT": msgspec.json.encode(NodeReport(1, [], {}, key_ids=key_ids)),
        }
        connection = MagicMock()
        connection.__enter__.return_value = lambda _, subcommand: replies[subcommand]
        return connection

    monkeypatch.setattr(create, "connect_any", Mock(return_value=Mock(credentials="p")))
    monkeypatch.setattr(create, "NodeClient", connect)
    with pytest.raises(UserError, match=message) as raised:
        create.create(["a:1", "b:1"], 1, 3, "p", None)
    assert raised.value.exit_code == EXIT_UNKNOWN_OUTCOME
    assert (sum(waited) > create.BOOTSTRAP_SECONDS) == ("leader" in message)


def test_a_node_with_another_password_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    refused = RefusedError("WRONGPASS invalid", exit_code=EXIT_REFUSED)
    monkeypatch.setattr(create, "connect_any", Mock(side_effect=[Mock(), refused]))
    with pytest.raises(UserError, match=r"WRONGPASS invalid \(b:1\); a:1 accepts this login") as raised:
        create.create(["a:1", "b:1"], 1, 3, "p", None)
    assert raised.value.exit_code == EXIT_REFUSED
