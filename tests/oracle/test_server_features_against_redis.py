"""Scripted differential test of the scripting API and server commands against Redis 8 and Valkey."""

from __future__ import annotations

import shlex

import pytest

from oracle.comparing import TypedConnection
from support.processes import RedisServer, Server

SHA = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
JSON = "local c = cjson.new() c.decode_array_with_array_mt(true)"

LUA_API = f"""
EVAL "local t = {{}} for k, v in pairs(os) do t[#t + 1] = k .. type(v()) end return t" 0
EVAL "os.clock = 1" 0
EVAL "return {{tostring(cjson.decode_array_with_array_mt()), cjson.encode(cjson.decode('[]'))}}" 0
EVAL "{JSON} return c.encode(c.decode('[[], {{}}, [1, []]]'))" 0
EVAL "{JSON} local t = c.decode('[1]') t.a = 2 return {{c.encode(t), c.encode(getmetatable(t))}}" 0
EVAL "{JSON} getmetatable(c.decode('[]')).x = 1" 0
EVAL "{JSON} c.decode_array_with_array_mt('maybe')" 0
EVAL "return cjson.encode(setmetatable({{}}, {{__is_cjson_array = 1}}))" 0
EVAL "return cjson.encode(setmetatable({{}}, {{__is_cjson_array = false}}))" 0
EVAL "return {{redis.call('WAIT', 1, 0), redis.call('WAITAOF', 0, 1, 0)[2]}}" 0
XGROUP CREATE s g 0 MKSTREAM
EVAL_RO "return redis.call('XREAD', 'BLOCK', 0, 'STREAMS', 's', 0)" 1 s
EVAL "return redis.call('XREAD', 'BLOCK', 0, 'STREAMS', 's', 'a', 'b', 0, 0, 0)" 0
EVAL "return redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'BLOCK', 0, 'STREAMS', 's', '>')" 1 s
EVAL "return redis.call('XREADGROUP', 'GROUP', 'g', 'd', 'BLOCK', 0, 'STREAMS', 's', '>')" 3 s a b
XADD s 1-1 a b
XPENDING s g
EVAL "return redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'BLOCK', 0, 'STREAMS', 's', '>')" 1 s
SCRIPT DEBUG MAYBE
EVAL "return redis.acl_check_cmd('GET')" 0 | EVAL "redis.set_repl()" 0
"""
MIN_REPLICAS = r"""
CONFIG SET min-slaves-to-write 1 | CONFIG GET min-replicas-to-write | CONFIG SET min-replicas-max-lag -1
SET a 1 | DEL a b c | FLUSHALL | BLPOP a b 1 | FUNCTION FLUSH | SORT a | GET a | PFCOUNT a | PUBLISH a b | SCRIPT FLUSH
EVAL "return 1" 0 | EVAL "return redis.call('DEL', 'a')" 1 a | EVAL "return redis.pcall('SET', 'a', 1).err" 1 a
EVAL "#!lua\nreturn 1" 0 | EVAL "#!lua flags=allow-oom\nreturn 1" 0 | EVAL "#!lua flags=no-writes\nreturn 1" 0
MULTI | SET a 1 | EVAL "#!lua\nreturn 1" 0 | EXEC | MULTI | GET a | EXEC
CONFIG SET min-replicas-max-lag 0 | SET a 1 | CONFIG SET min-replicas-to-write 0 min-replicas-max-lag 10
"""
DEBUG = """
SET key:1 12 | DEBUG POPULATE 30 | DEBUG POPULATE 2 short 3 | DEBUG POPULATE 2 long 10 | DEBUG POPULATE 0 | DBSIZE
MGET key:1 key:29 short:1 long:0 | DEBUG POPULATE -1 | DEBUG POPULATE x | DEBUG POPULATE 1 a -1 | DEBUG POPULATE 1 a 1 1
DEBUG SDSLEN none | DEBUG SDSLEN key:1 | DEBUG HTSTATS-KEY none | DEBUG HTSTATS-KEY key:1 | DEBUG PAUSE-CRON 0
"""
VALKEY = rf"""
SCRIPT FLUSH | SCRIPT SHOW {SHA} | EVAL "return 1" 1 a | SCRIPT SHOW {SHA.upper()} | SCRIPT SHOW x | SCRIPT SHOW
MULTI | SCRIPT SHOW {SHA} | SCRIPT SHOW x | EXEC | SCRIPT FLUSH | SCRIPT SHOW {SHA}
EVAL "return {{server == redis, server.call('INCR', 'a')}}" 1 a
FUNCTION LOAD "#!lua name=alias\nserver.register_function('f', function() return server.call('PING') end)"
FCALL f 0 | FUNCTION FLUSH
"""


def compare(server: Server, oracle: RedisServer, script: str) -> None:
    lines = ["FLUSHALL", *script.strip().replace("\n", " | ").split(" | ")]
    ours, theirs = (
        [(line, connection(*shlex.split(line.replace(r"\n", "\n")))) for line in lines]
        for connection in (TypedConnection(server.port), TypedConnection(oracle.port))
    )
    assert ours == theirs


@pytest.mark.parametrize("script", [LUA_API, MIN_REPLICAS, DEBUG], ids=["lua", "min-replicas", "debug"])
def test_replies_match_redis_8(each_server: Server, redis8: RedisServer, script: str) -> None:
    compare(each_server, redis8, script)


def test_script_show_and_the_server_alias_match_valkey(each_server: Server, valkey9: RedisServer) -> None:
    compare(each_server, valkey9, VALKEY)


@pytest.mark.parametrize(
    "rules", ["+set +get -@hash +@list +set", "+@all -get +config|get -config", "+get allcommands"]
)
def test_acl_rules_are_listed_as_in_redis_8(server: Server, redis8: RedisServer, rules: str) -> None:
    shown = []
    for connection in (TypedConnection(server.port), TypedConnection(redis8.port)):
        connection("ACL", "SETUSER", "listed", *rules.split())
        fields = connection("ACL", "GETUSER", "listed")[1]
        shown.append(fields[fields.index(b"commands") + 1])
        connection("ACL", "DELUSER", "listed")
    assert shown[0] == shown[1]
