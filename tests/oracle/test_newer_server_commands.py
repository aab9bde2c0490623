"""Compares the CLIENT filters, HOTKEYS and other newer server commands with Redis 8.8 and Valkey 9.1."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from support.processes import Connection, RedisServer, Server
from support.releases import server_program

redis8 = pytest.mark.parametrize("ports", ["redis8"], indirect=True)
valkey9 = pytest.mark.parametrize("ports", ["valkey9"], indirect=True)


@pytest.fixture
def ports(request: pytest.FixtureRequest, start: Callable[..., Server], tmp_path: Path) -> Iterator[tuple[int, int]]:
    """The ports of redraft and of an oracle. Both are fresh, because the tests change settings."""
    oracle = RedisServer(tmp_path / "oracle", program=server_program(request.param))
    yield start().port, oracle.port
    oracle.stop()


def assert_same(ports: tuple[int, int], lines: str) -> None:
    ours, theirs = map(Connection, ports)
    for line in re.split(r"[|\n]", lines.strip()):
        assert ours(*line.split()) == theirs(*line.split()), line


SETUPS = (
    "PING", "SELECT 3", "CLIENT SETINFO LIB-NAME lib", "CLIENT SETINFO LIB-VER 1", "CLIENT CAPA x redirect", "MULTI",
    "SUBSCRIBE news", "CLIENT NO-EVICT ON",
)  # fmt: skip
NEGATABLE = {
    "TYPE": ["normal", "PUBSUB", "primary", "x"], "USER": ["default", "x"], "NAME": ["c1", "c2", ""],
    "LIB-NAME": ["lib", ""], "LIB-VER": ["1", "2"], "DB": ["0", "3", "16", "x"], "CAPA": ["r", "", "x"],
    "FLAGS": ["N", "x", "P", "e", "Pe", "", "z"], "IP": ["127.0.0.1", "127.0.0"], "ADDR": ["x"], "LADDR": ["x"],
    "ID": ["{1}", "{0} {2} {5}"],
}  # fmt: skip
FILTERS = {
    **NEGATABLE, **{f"NOT-{name}": values for name, values in NEGATABLE.items()},
    "SKIPME": ["yes", "no", "x"], "MAXAGE": ["9999", "0", "x"], "IDLE": ["9999", "-1", "x"],
}  # fmt: skip


def filter_results(port: int) -> list[Any]:
    clients, ids, results, random = [Connection(port) for _ in SETUPS], [], [], Random(1)
    for number, (client, setup) in enumerate(zip(clients, SETUPS, strict=True)):
        client("CLIENT", "SETNAME", f"c{number}")
        ids.append(client("CLIENT", "ID"))
        client(*setup.split())
    lines = [
        "LIST " + " ".join(f"{name} {random.choice(FILTERS[name])}" for name in random.sample(list(FILTERS), count))
        for count in (1, 2, 3) * 200
    ]
    for line in (*lines, "KILL NAME c0", "KILL DB 3", "KILL ID {2} {3} {4} NOT-CAPA r", "KILL FLAGS P", "LIST"):
        reply = clients[0]("CLIENT", *line.format(*ids).split(" "))
        results.append((line, sorted(re.findall(rb" name=(c\d)", reply)) if isinstance(reply, bytes) else reply))
    return results


@pytest.mark.slow
@valkey9
def test_client_filters_select_the_same_clients(ports: tuple[int, int]) -> None:
    for ours, theirs in zip(*map(filter_results, ports), strict=True):
        assert ours == theirs


@valkey9
def test_valkey_commands_reply_alike(ports: tuple[int, int]) -> None:
    lines = """
        BGSAVE CANCEL | BGSAVE CANCEL x | CLIENT IMPORT-SOURCE OFF | COMMANDLOG GET x slow | COMMANDLOG LEN x
        CONFIG SET commandlog-execution-slower-than -1 | COMMANDLOG RESET slow | COMMANDLOG GET -1 SLOW
        CONFIG SET commandlog-execution-slower-than 0 commandlog-slow-execution-max-len 2 | GET a | GET b
        COMMANDLOG LEN slow | SHUTDOWN FAILOVER ABORT
    """
    assert_same(ports, lines)


@redis8
def test_redis_commands_reply_alike(ports: tuple[int, int]) -> None:
    lines = """
        FAILOVER | FAILOVER ABORT | FAILOVER TIMEOUT 0 | FAILOVER TO 127.0.0.1 x | FAILOVER FORCE FORCE | FAILOVER TO
        CLIENT KILL MAXAGE 9999 | CLIENT KILL ID x | CLIENT KILL ID 9 x | CLIENT LIST ID 0 | CLIENT LIST ID 9 x
        CLIENT LIST TYPE x y | CONFIG SET loglevel nothing | HOTKEYS GET | HOTKEYS STOP | HOTKEYS START
        HOTKEYS START METRICS 3 | HOTKEYS START METRICS 2 CPU | HOTKEYS START METRICS 2 x x
        HOTKEYS START METRICS 2 net NET | HOTKEYS START METRICS 1 CPU COUNT 65 | HOTKEYS START METRICS 1 CPU COUNT
        HOTKEYS START METRICS 1 CPU DURATION 0 | HOTKEYS START METRICS 1 CPU SAMPLE 0 | HOTKEYS START METRICS 1 CPU x y
        HOTKEYS START METRICS 1 CPU | HOTKEYS START METRICS 1 CPU | HOTKEYS RESET | HOTKEYS STOP | HOTKEYS RESET
        HOTKEYS GET
    """
    assert_same(ports, lines)


@redis8
def test_hot_keys_and_the_acl_log_have_the_same_fields(ports: tuple[int, int]) -> None:
    assert_same(ports, "HOTKEYS START METRICS 2 CPU NET COUNT 2 | SET a 1 | MGET a b | GET b | GET c | AUTH x y")
    ours, theirs = (Connection(port)("HOTKEYS", "GET")[0] for port in ports)
    assert (ours[::2], ours[:6], ours[-1]) == (theirs[::2], theirs[:6], theirs[-1])
    ours, theirs = (Connection(port)("ACL", "LOG")[0] for port in ports)
    assert ours[::2] == theirs[::2]
