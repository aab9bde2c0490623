"""`redraft config` reads and changes the settings of all nodes."""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from redraft.cli.common.client import NodeClient
from redraft.errors import EXIT_UNREACHABLE, UserError
from support.command_line import redraft, redraft_json
from support.processes import Server, free_port
from support.real_cluster import RealCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    cluster = RealCluster(tmp_path_factory.mktemp("config"))
    yield cluster
    cluster.stop()


@pytest.fixture
def at(cluster: RealCluster) -> str:
    cluster.start_empty()
    return f"--node-address=127.0.0.1:{cluster.ports[2]}"


def values(*words: str) -> dict[str, list[int]]:
    (setting,) = redraft_json("config", "get", *words)["settings"]
    return {each["value"]: each["nodes"] for each in setting["values"]}


def change(*words: object) -> tuple[int, list[str]]:
    status, output = redraft("config", "set", *words, "--json")
    return status, [node["result"] for node in json.loads(output.splitlines()[0])["nodes"]]


@pytest.mark.slow
def test_a_difference_is_shown_until_the_setting_is_changed_everywhere(cluster: RealCluster, at: str) -> None:
    cluster.ask(3, "CONFIG", "SET", "maxmemory", "1gb")
    assert values("MAXMEMOR?", at) == {"0": [1, 2], "1073741824": [3]}
    status, output = redraft("config", "get", "maxmem*", "*port", "--diff", at)
    assert (status, output.splitlines()[1:]) == (
        1, ["maxmemory  1 2    0  (differs)", "maxmemory  3      1073741824  (differs)"],
    )  # fmt: skip
    assert change("maxmemory", 0, "slowlog-log-slower-than", -1, at) == (0, ["changed"] * 3)
    assert redraft("config", "get", "maxmem*", "--diff", at) == (0, "no differences\n")


def test_invalid_input_changes_nothing(at: str) -> None:
    for words in (["timeout", "9", "nosuch", "1"], ["timeout", "x"], ["node-id", "9"], ["*", "1"]):
        assert change(*words, at) == (4, ["unchanged"] * 3)
    assert values("timeout", at) == {"0": [1, 2, 3]}
    assert redraft("config", "get", "nosuch", at) == (4, "redraft: no setting matches nosuch\n")
    for line, expected, suggestion in (
        ("get maxmemroy", 4, "no setting matches maxmemroy (did you mean 'maxmemory'?)"),
        ("get hz maxmemroy", 0, "no setting matches maxmemroy (did you mean 'maxmemory'?)"),
        ("set hz 10 MaxMemroy 1", 4, "'MaxMemroy' (did you mean 'maxmemory'?)"),
        ("unset auto-spilt", 4, "(did you mean 'auto-split'?)"),
        ("get requirepas hunter2", 4, "(did you mean 'requirepass'?)"),
        ("set requirepass two hunter2 words", 4, "CONFIG SET - '***'"),
    ):
        status, output = redraft("config", *line.split(), at)
        assert (status, suggestion in output, "hunter2" in output) == (expected, True, False), output
    for words in (["requirepass", "x", "sesame"], ["requirepass", "--sesame"]):
        status, output = redraft("config", "set", *words, at)
        assert (status, "sesame" in output) == (2, False)


def test_a_refusal_reverts_the_nodes_already_changed(at: str) -> None:
    assert change("timeout", 900, "node-id", 1, at) == (4, ["reverted", "unchanged", "unchanged"])
    assert values("timeout", at) == {"0": [1, 2, 3]}


def test_a_lost_reply_is_reported_as_unknown(cluster: RealCluster, at: str, monkeypatch: pytest.MonkeyPatch) -> None:
    send = NodeClient.__call__

    def fail_at_third(client: NodeClient, *words: str) -> Any:
        if words[:2] == ("CONFIG", "SET") and client.address.endswith(f":{cluster.ports[3]}"):
            raise UserError("lost", exit_code=EXIT_UNREACHABLE)
        return send(client, *words)

    monkeypatch.setattr(NodeClient, "__call__", fail_at_third)
    assert change("timeout", 900, at) == (1, ["reverted", "reverted", "unknown"])


def test_a_password_is_changed_everywhere_and_hidden(at: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("sesame\n"))
    assert change("requirepass", "--stdin", at) == (0, ["changed"] * 3)
    assert redraft("config", "get", at)[0] == 4
    monkeypatch.setenv("REDISCLI_AUTH", "sesame")
    assert "sesame" not in str(redraft_json("config", "get", at))
    assert redraft("config", "set", "requirepass", "--stdin", at)[0] == 2  # the input is now empty
    assert values("requirepass", "--show-secrets", at) == {"sesame": [1, 2, 3]}
    assert change("requirepass", "", at)[0] == 0


def test_a_failed_rewrite_keeps_the_change(at: str) -> None:
    assert change("slowlog-max-len", 5, "--rewrite", at) == (1, ["changed"] * 3)


def test_an_unreachable_node_blocks_a_change_unless_skipped(cluster: RealCluster, at: str) -> None:
    cluster.servers[1].kill()
    assert change("slowlog-max-len", 7, at) == (3, ["unchanged"] * 3)
    assert change("slowlog-max-len", 7, "--skip-unreachable", at) == (1, ["unchanged", "changed", "changed"])
    status, output = redraft("config", "get", "slowlog-max-len", at)
    assert status == 1
    assert "slowlog-max-len  2 3    7\nredraft: node 1: no node answers" in output


@pytest.mark.slow
def test_processes_agree_and_save_their_shared_file(start: Callable[..., Server], tmp_path: Path) -> None:
    port, file = free_port(3), tmp_path / "node.conf"
    file.touch()
    server = start("--port", str(port), "--processes", "2", config=file, ready=False)
    server.wait_printed("ready; try")
    assert change("timeout", 900, "--rewrite", "-a", f"127.0.0.1:{port}") == (0, ["saved"] * 2)
    assert "timeout 900\n" in file.read_text()
    assert redraft("config", "get", "--diff", "-a", f"127.0.0.1:{port}") == (0, "no differences\n")
    assert server.stop() == 0
