"""Requests and migrations leave no reference cycle. A server never frees one that has survived a collection
(`server.system.gc_control`), nor the values that it refers to."""

from __future__ import annotations

import gc
import socket
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from random import Random
from types import FrameType

import hiredis
import pytest

from oracle.drawing import draw
from oracle.test_shards_against_redis import SEQUENCES
from redraft.node.peers.inbound import IncomingLink
from redraft.node.transport.framing import FrameError, framed
from redraft.server.net.stream import connect
from support.cross_shard import A, B, prepared, run, sharded_fleet, start
from support.fleet import Fleet, say
from support.shards import OneShardWorld, know_each_other, run_with_jobs
from support.world import World


def is_ours(garbage: object) -> bool:
    """Libraries leave a few cycles at their first use."""
    return isinstance(garbage, FrameType) or str(getattr(garbage, "__module__", "")).startswith("redraft")


@contextmanager
def leaves_no_cycle() -> Iterator[None]:
    gc.collect()
    gc.freeze()  # a collection then scans only the objects of the test
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield
        gc.collect()
        garbage = Counter(getattr(each, "__qualname__", type(each).__name__) for each in gc.garbage if is_ours(each))
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.unfreeze()
    assert not garbage


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("other_key", [A, B], ids=["one shard", "two shards"])
def test_an_error_that_replaces_another(other_key: str, in_transaction: bool) -> None:
    """LCS turns WRONGTYPE into an error of its own."""
    fleet, failing = sharded_fleet("one node"), f"LCS {A} {other_key}"
    run(fleet, f"RPUSH {A} x")
    with leaves_no_cycle():
        replies = run(fleet, *(["MULTI", f"RPUSH {A} y", failing, "EXEC"] if in_transaction else [failing]))
        assert "must contain string values" in str(replies.pop())


@pytest.mark.parametrize("request_bytes", [b"MULTI\r\nTIME\r\nEXEC\r\n", b"*1\r\n$x\r\n"], ids=["EXEC", "malformed"])
def test_a_client_that_leaves(world: World, request_bytes: bytes) -> None:
    with leaves_no_cycle():
        for _ in range(3):  # the node may still refer to the last session
            client = world.connect()
            client.send(request_bytes)
            world.finish()
            assert client.replies()
            client.hang_up()


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("family", SEQUENCES)
def test_random_commands_on_several_shards(family: str) -> None:
    fleet = sharded_fleet("one node")
    commands = draw(SEQUENCES[family](300), Random(family))
    with leaves_no_cycle():
        client = fleet[1].connect()
        for command in commands:
            client.send(hiredis.pack_command(tuple(command)))
            fleet.settle()
        assert client.replies()


@pytest.mark.parametrize("line", ["DEBUG POPULATE 5000", "DEBUG RELOAD"])
def test_a_command_that_takes_several_rounds(line: str) -> None:
    fleet = sharded_fleet("one node")
    client = fleet[1].connect()
    with leaves_no_cycle():
        client.ask(line)
        run_with_jobs(fleet, 300)
        assert client.replies() == [b"OK"]


@pytest.mark.slow
def test_a_split_with_large_values() -> None:
    fleet = Fleet(world=OneShardWorld)
    fleet.elect()
    know_each_other(fleet)
    client = fleet[1].connect()
    for number in range(6):
        say(fleet, client, f"RPUSH l{number} {' '.join(['x' * 1000] * 400)}")
    with leaves_no_cycle():
        say(fleet, client, "REDRAFT SPLIT 1")
        run_with_jobs(fleet, 6000)
        assert 0 < fleet[1].node.shards[1].shard.keyspace.database(0).size < 6


def test_a_link_with_a_corrupt_frame(world: World) -> None:
    with leaves_no_cycle():
        link = IncomingLink(world.node.network.inbound, world.node.network.liveness, 0, 2)
        link.intercept(framed(b"\xc1"), lambda frame: frame)
        with suppress(FrameError):
            link.receive(b"")
            pytest.fail("the frame was accepted")
        del link


@pytest.mark.parametrize("line", [f"BLPOP {B} 0", f"INCR {B}"])
def test_a_client_that_leaves_before_its_forwarded_write_is_answered(line: str) -> None:
    fleet = sharded_fleet()
    with leaves_no_cycle():
        for _ in range(3):
            fleet[2].hold = fleet[3].hold = line.startswith("INCR")
            client = start(fleet, line)
            fleet.settle()
            assert client.replies() == []
            for proxy in [*fleet[2].node.shards[1].proxies.sessions]:
                fleet[2].node.shards[1].proxies.close(*proxy)
            client.hang_up()
            fleet[2].release()
            fleet[3].release()
            fleet.pass_time(500)
        del client


def test_a_command_that_waits_for_a_lock() -> None:
    fleet = sharded_fleet()
    with leaves_no_cycle():
        with prepared(fleet, f"MSET {A} 1 {B} 1"):
            client = start(fleet, f"INCR {A}")
            fleet.settle()
            assert client.replies() == []
        assert client.replies() == [2]


async def test_a_refused_connection() -> None:
    with socket.socket() as unused, leaves_no_cycle():
        unused.bind(("127.0.0.1", 0))
        with suppress(ConnectionRefusedError):
            await connect(f"127.0.0.1:{unused.getsockname()[1]}")
            pytest.fail("the connection was accepted")
