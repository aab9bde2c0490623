"""Scripts, functions and REDRAFT ONCE behave as on one server, wherever their keys are."""

from __future__ import annotations

import shlex

import hiredis
import pytest

from redraft.keyspace.library import sha1
from support.cross_shard import LAYOUTS, A, B, C, D, sharded_fleet

INCR_BOTH = "return {redis.call('incr', KEYS[1]), redis.pcall('incr', KEYS[2] or ARGV[1])}"
LIBRARY = f"#!lua name=lib\nredis.register_function('both', function(KEYS, ARGV) {INCR_BOTH} end)"


@pytest.fixture(params=LAYOUTS)
def fleet(request):
    return sharded_fleet(request.param)


def send(client, *lines):
    client.send(b"".join(hiredis.pack_command(tuple(shlex.split(line))) for line in lines))


def say(fleet, client, *lines):
    send(client, *lines)
    fleet.settle()
    return client.replies()


def connect_all(fleet):
    return [world.connect() for world in fleet.worlds.values()]


def sha_of(source):
    return sha1(source.encode())


def test_scripts_functions_and_once_use_declared_keys_of_several_shards(fleet):
    assert say(fleet, fleet[1].connect(), f'FUNCTION LOAD "{LIBRARY}"', f'SCRIPT LOAD "{INCR_BOTH}"')[0] == b"lib"
    total = 0
    for client in connect_all(fleet):
        for call in (f"EVALSHA {sha_of(INCR_BOTH)}", f'EVAL "{INCR_BOTH}"', "FCALL both"):
            total += 2
            once = f"REDRAFT ONCE n{total} {call} 2 {B} {C}"
            assert say(fleet, client, f"{call} 2 {B} {C}", once, once) == [[total - 1] * 2, [total] * 2, [total] * 2]
        read = f"EVAL_RO \"return redis.call('mget', unpack(KEYS))\" 2 {C} {D}"
        assert say(fleet, client, read) == [[b"%d" % total, None]]
        assert "read-only scripts" in str(say(fleet, client, f'EVAL_RO "{INCR_BOTH}" 2 {A} {B}')[0])
