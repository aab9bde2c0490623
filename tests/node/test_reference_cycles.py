"""Requests leave no reference cycle through a frame or a session. A server never frees a cycle that has survived one
collection (`server.system.gc_control`), and with it the values that it refers to."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from types import FrameType

import hiredis
import pytest

from oracle.drawing import draw
from oracle.test_shards_against_redis import SEQUENCES
from redraft.node.sessions.session import Session
from redraft.resp.parser import RequestParser
from support.cross_shard import A, B, run, sharded_fleet
from support.world import World


@contextmanager
def leaves_no_cycle() -> Iterator[None]:
    gc.collect()
    gc.freeze()  # a collection then scans only the objects of the test
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield
        gc.collect()
        frames = [each.f_code.co_qualname for each in gc.garbage if isinstance(each, FrameType)]
        clients = [type(each).__name__ for each in gc.garbage if isinstance(each, Session | RequestParser)]
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.unfreeze()
    assert frames + clients == []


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
