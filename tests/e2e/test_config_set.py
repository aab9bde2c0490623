"""CONFIG SET of listener options at run time, and the log line about ignored options."""

from __future__ import annotations

import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from support.certificates import Authority
from support.processes import Connection, ReplyError, Server, free_port

FAILED = "ERR CONFIG SET failed (possibly related to argument '{}') - {}"
TAKEN = "Unable to listen on this port. Check server logs."


def refuses(port: int, host: str = "127.0.0.1") -> bool:
    """Whether the address refuses connections."""
    try:
        socket.create_connection((host, port)).close()
    except ConnectionRefusedError:
        return True
    return False


def test_changing_the_port_keeps_existing_connections(server: Server) -> None:
    client, before, port = Connection(server.port), server.port, free_port()
    assert client("CONFIG", "SET", "port", port) == b"OK"
    assert client("CONFIG", "GET", "port") == [b"port", b"%d" % port]
    assert client("PING") == Connection(port)("PING") == b"PONG"
    assert f"tcp_port:{port}\r\n".encode() in client("INFO", "server")
    assert f"127.0.0.1:{port}" in str(client("REDRAFT", "MEMBERS"))
    assert refuses(before)


def test_setting_a_port_in_use_changes_nothing(server: Server) -> None:
    client = Connection(server.port)
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = other.getsockname()[1]
        refused = client("CONFIG", "SET", "maxclients", "77", "port", taken)
    assert refused == ReplyError(FAILED.format("port", TAKEN))
    assert client("CONFIG", "GET", "maxclients", "port") == [b"port", b"0", b"maxclients", b"10000"]
    assert Connection(server.port)("PING") == b"PONG"


def test_bind_addresses_can_be_changed(server: Server) -> None:
    client, port = Connection(server.port), server.port
    assert client("CONFIG", "SET", "bind", "127.0.0.1 127.0.0.2 -192.0.2.1") == b"OK"
    assert Connection(port, "127.0.0.2")("PING") == b"PONG"
    assert client("CONFIG", "SET", "bind", "*") == b"OK"
    assert Connection(port, "127.0.0.3")("PING") == b"PONG"
    assert client("CONFIG", "SET", "bind", "* -::*") == b"OK"
    assert client("CONFIG", "SET", "bind", "127.0.0.2") == b"OK"
    assert refuses(port)
    refused = client("CONFIG", "SET", "bind", "127.0.0.1 192.0.2.1")
    assert refused == ReplyError(FAILED.format("bind", "Failed to bind to specified addresses."))
    assert Connection(port, "127.0.0.2")("PING") == b"PONG"
    assert refuses(port)


@pytest.mark.slow
def test_the_tls_port_can_be_enabled_and_disabled(start: Callable[..., Server], tmp_path: Path) -> None:
    authority, port = Authority(tmp_path), free_port()
    server = start(*authority.options())
    client = Connection(server.port)
    assert client("CONFIG", "SET", "tls-port", port) == b"OK"
    server.wait_printed("Ready to accept TLS connections")
    assert server.client(**authority.client_options()).ping()
    assert client("CONFIG", "SET", "tls-port", 0) == b"OK"
    assert refuses(port)
    assert client("PING") == b"PONG"


@pytest.mark.slow
def test_every_option_accepts_its_current_value(server: Server) -> None:
    client = Connection(server.port)
    reported = client("CONFIG", "GET", "*")
    answers = {
        name: client("CONFIG", "SET", name, value) for name, value in zip(reported[::2], reported[1::2], strict=True)
    }
    fixed = {name.decode() for name, answer in answers.items() if answer != b"OK"}
    assert fixed <= REDIS_FIXES
    assert client("PING") == b"PONG"


REDIS_FIXES = {
    "aclfile", "replicaof", "slaveof",
    "always-show-logo", "aof_rewrite_cpulist", "appenddirname", "appendfilename", "bgsave_cpulist", "bio_cpulist",
    "cluster-config-file", "cluster-enabled", "cluster-port", "daemonize", "databases", "dir", "disable-thp",
    "enable-debug-command", "enable-module-command", "enable-protected-configs", "io-threads", "io-threads-do-reads",
    "logfile", "pidfile", "rdbchecksum", "server_cpulist", "set-proc-title", "socket-mark-id",
    "supervised", "syslog-enabled", "syslog-facility", "syslog-ident", "tcp-backlog", "unixsocket", "unixsocketperm",
}  # fmt: skip
"""Options that are also immutable in Redis 7.0, even if the value is unchanged."""


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("by_file", [True, False])
def test_an_ignored_option_logs_one_line_at_startup(
    start: Callable[..., Server], tmp_path: Path, *, by_file: bool
) -> None:
    path = tmp_path / "redraft.conf"
    path.write_text("io-threads 4\nactivedefrag yes\nreplicaof 127.0.0.1 1\n")
    arguments = [
        "--io-threads",
        "4",
        "--activedefrag",
        "yes",
        "--replicaof",
        "127.0.0.1",
        "1",
    ]
    server = start(*arguments) if not by_file else start(config=path)
    for name in ("io-threads", "activedefrag", "replicaof"):
        assert sum(f"{name} has no effect: " in line for line in server.lines) == 1
    assert Connection(server.port)("CONFIG", "SET", "activedefrag", "yes") == b"OK"
    server.wait_printed("activedefrag has no effect: ")
