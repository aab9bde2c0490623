"""Generates calls of every data command that can use several shards."""

from __future__ import annotations

from random import Random

from redraft.commands.command import Command
from redraft.commands.traits import FOR_CLIENTS
from redraft.sharding.transactions.splitting import spans_all_shards
from support.cross_shard import key_in
from support.table_calls import EVERY

SPANNING = {
    each.name: each
    for each in EVERY
    if (each.find_keys or each.first_key != each.last_key or spans_all_shards(each))
    and (not each.internal or FOR_CLIENTS in each.traits)
    and not each.is_coordinated
}
_MANY = [f"{number}" for number in range(140)]
_FIXTURES = {
    "string": ["SET @ foobar", "SET @ 12", "SETRANGE @ 2 oba"],
    "list": ["RPUSH @ 3 1 2", "RPUSH @ 1", "RPUSH @ " + " ".join(_MANY)],
    "set": ["SADD @ 1 2 x; SREM @ x", "SADD @ 1", "SADD @ " + " ".join(_MANY)],
    "zset": ["ZADD @ 1 1 2.5 2 inf 3", "ZADD @ 4 1", "ZADD @ " + " ".join(f"{each} {each}" for each in _MANY)],
    "geo": ["GEOADD @ 13 38 1 15 37 2", "GEOADD @ 13 38 1", "GEOADD @ 1 1 1"],
    "hll": ["PFADD @ a b", "PFADD @ b c", "PFADD @ d; PFDEBUG TODENSE @"],
    "stream": [
        "XADD @ 1 a 1; XADD @ 2 b 2; XGROUP CREATE @ g 0",
        "XADD @ 3 a 1; XGROUP CREATE @ g 0; XREADGROUP GROUP g c STREAMS @ >",
        "XGROUP CREATE @ g 0 MKSTREAM",
    ],
    "hash": ["HSET @ f 1", "HSET @ f " + "x" * 70 + "; HSET @ f 1", "HSET @ g 2"],
    "series": ["TS.ADD @ 1 1", "TS.CREATE @", "TS.ADD @ 5 2 DUPLICATE_POLICY SUM"],
    "sketch": ["CMS.INITBYDIM @ 3 2; CMS.INCRBY @ a 1", "CMS.INITBYDIM @ 3 2; CMS.INCRBY @ b 2", "CMS.INITBYDIM @ 3 2"],
    "digest": ["TDIGEST.CREATE @; TDIGEST.ADD @ 1 2", "TDIGEST.CREATE @; TDIGEST.ADD @ 3", "TDIGEST.CREATE @"],
    "json": ["JSON.SET @ $ [1,2]", "JSON.SET @ $ [3]", "JSON.SET @ $ 4"],
}
KEYS = {kind: [key_in(shard, kind) for shard in range(4)] for kind in _FIXTURES}
"""Four keys of each kind in different shards. The first has a TTL, and the last does not exist."""
_ANY_KEY = [key for keys in KEYS.values() for key in keys]
_SETUP = {
    key: lines.replace("@", key).split("; ") + [f"PEXPIREAT {key} 9000000000000"] * (key == KEYS[kind][0])
    for kind, fixtures in _FIXTURES.items()
    for key, lines in zip(KEYS[kind], fixtures, strict=False)
}
_COMMON_SETUP = ["MSET w1 9 w2 5 w3 7", "HSET h1 f 2", "HSET h3 f 1", "SELECT 1", "SET w1 x", "SELECT 0"]
_SORT = "list|set|zset BY w*|h*->f|nosort |LIMIT,1,2 GET #|w* GET h*->f|w* |DESC|ALPHA"
_ARGUMENTS = {
    "mget del unlink exists touch": "any string any",
    "mset msetnx": "new|new|any 1 w9|w9|any 2",
    "msetex": "2 new|string|any 1 w9|string|any 2 |NX|XX |KEEPTTL|PXAT,9000000000000|EX,0",
    "rename renamenx": "any any|new",
    "copy": "any any|w1|new |DB,1|DB,1|DB,99 |REPLACE",
    "bitop": "AND|OR|XOR|DIFF|ONE any|string string string",
    "lcs": "string string |IDX|LEN",
    "pfcount pfmerge": "hll hll hll",
    "lmpop": "3 list list list LEFT|RIGHT |COUNT,2",
    "blmpop": "0 2 list|new list LEFT|RIGHT |COUNT,2",
    "blpop brpop": "list|new list 0",
    "lmove": "list list LEFT|RIGHT LEFT|RIGHT",
    "blmove": "list list LEFT|RIGHT LEFT|RIGHT 0",
    "lmovem": "list list LEFT|RIGHT LEFT|RIGHT COUNT|EXACTLY 2|4 OBO|BULK",
    "blmovem": "list list LEFT|RIGHT LEFT|RIGHT 0 |COUNT,2,OBO|EXACTLY,3,BULK",
    "rpoplpush": "list list",
    "brpoplpush": "list list 0",
    "smove": "set set 1|2",
    "sinter sunion sdiff": "set set |set",
    "sinterstore sunionstore sdiffstore": "any|set set set",
    "sintercard sunioncard sdiffcard": "2 set set |LIMIT,1",
    "zmpop": "3 zset zset zset MIN|MAX |COUNT,2",
    "bzmpop": "0 2 zset|new zset MIN|MAX |COUNT,2",
    "bzpopmin bzpopmax": "zset|new zset 0",
    "zunion zinter zdiff": "2 zset zset|set |WITHSCORES",
    "zintercard": "2 zset zset|set",
    "zunionstore zinterstore": "any|zset 2 zset zset|set |WEIGHTS,2,0 |AGGREGATE,MAX|AGGREGATE,COUNT",
    "zdiffstore": "any|zset 2 zset zset|set",
    "zrangestore": "any zset 1 2|-1 |BYSCORE|REV",
    "geosearchstore": "any geo FROMMEMBER,1,BYRADIUS,500,km|BYPOLYGON,3,0,0,0,60,60,0 |STOREDIST",
    "georadius": "geo 13 38 500 km STORE any |STOREDIST,new",
    "georadiusbymember": "geo 1 500 km STORE|STOREDIST any",
    "sort": _SORT + " |STORE,new|STORE,w1|STORE,h1",
    "sort_ro": _SORT,
    "xread": "|COUNT,1 |MAXCOUNT,2|MAXSIZE,99 |BLOCK,0 STREAMS stream stream 0|1|$ 0",
    "xreadgroup": "GROUP g c|d |COUNT,1 |MAXCOUNT,2|MAXSIZE,99 |BLOCK,0|NOACK STREAMS stream stream >|0 >",
    "ts.madd": "series 5 1 series|any 5|9 2",
    "ts.createrule": "series series AGGREGATION sum 5",
    "ts.deleterule": "series series",
    "cms.merge": "sketch 2 sketch sketch |WEIGHTS,2,1",
    "tdigest.merge": "digest 2 digest digest |COMPRESSION,5 |OVERRIDE",
    "json.mget": "json json|any json $|$[0]|[1]",
    "json.mset": "json|new $|$[0] 5 json|any $|$[0] [6]",
    "dbsize randomkey": "",
    "flushdb flushall": "|ASYNC",
    "swapdb": "0 1|2",
    "keys": "*|w*",
    "scan": "0 COUNT 100 |MATCH,w* |TYPE,hash",
    "clusterscan": "0 COUNT 100 |MATCH,w* |TYPE,hash",
    "redraft|reap": "5",
    "redraft|thresholds": "512 64 2|512 1|128 64",
}
ARGUMENTS = {name: template for names, template in _ARGUMENTS.items() for name in names.split()}
"""For each command, its arguments. `|` separates alternatives, and a kind stands for one of its keys."""


def draw_call(random: Random, command: Command) -> list[str]:
    """A call with a valid arity. Some have an invalid argument, a key of another type, or both."""
    pools = {**KEYS, "any": _ANY_KEY}
    chosen = [random.choice(word.split("|")) for word in ARGUMENTS[command.name].split()]
    words = [random.choice(pools.get(word, [word])) for each in chosen if each for word in each.split(",")]
    while words and random.random() < 0.3:
        words[random.randrange(len(words))] = random.choice(random.choice([_ANY_KEY, _ANY_KEY, ["-1", "02", "x"]]))
    if command.arity < 0 and not command.internal and random.random() < 0.1:
        words.append("x")
    return [*command.name.upper().split("|"), *words]


def setup_for(call: list[str]) -> list[str]:
    """The commands that create a call's keys."""
    return [*_COMMON_SETUP, *(line for word in dict.fromkeys(call) for line in _SETUP.get(word, ()))]
