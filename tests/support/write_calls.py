"""Generates calls of every write command from its syntax in COMMAND DOCS.

The few keys and values make many calls do nothing or fail. Keys and hash fields have deadlines that pass during a run.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from random import Random
from typing import Any

from oracle.documented_commands import PAYLOADS
from oracle.vector_set_commands import LOADED
from redraft.assembly.commands import TABLE
from redraft.shard.entry import pack
from support.world import World

Argument = dict[bytes, Any]

KEYS = {
    "string": "text number", "list": "list one-element", "hash": "hash timed-hash", "set": "set integers",
    "sorted-set": "zset set", "stream": "stream empty-stream", "bitmap": "text number", "geo": "geo zset",
    "hyperloglog": "hll dense-hll corrupt-hll", "json": "document flat-document",
    "bf": "bloom full-bloom", "cf": "cuckoo full-cuckoo", "cms": "sketch other-sketch", "topk": "top",
    "tdigest": "digest empty-digest",
    "timeseries": "series series compaction plain-series",
    "vector_set": "vectors one-vector",
}  # fmt: skip
ALL_KEYS = sorted({key for keys in KEYS.values() for key in keys.split()})
FIXTURES = """FLUSHALL; SET text ab; SET number 10; RPUSH list a b 1 a; RPUSH one-element a; HSET hash a 1 b x
    HSET timed-hash a 1 b 2 c 3; HPEXPIRE timed-hash 4 FIELDS 1 a; HPEXPIRE timed-hash 15 FIELDS 2 b c
    SADD set a b 1; SADD integers 1 2; ZADD zset 1 a 2 b inf c; GEOADD geo 13 38 a 13.1 38 b
    PFADD hll a; PFADD dense-hll a; PFDEBUG TODENSE dense-hll; PFADD corrupt-hll a b c; APPEND corrupt-hll abc
    XADD stream 1-1 a 1; XADD stream 2-1 b 2; XADD stream 3-0 c 3; XADD stream 5-0 a 1; XGROUP CREATE stream a 0
    XREADGROUP GROUP a a COUNT 3 STREAMS stream >; XDEL stream 2-1; XGROUP CREATE empty-stream a $ MKSTREAM
    JSON.SET document $ {"n":1,"s":"x","t":true,"l":[1,2],"o":{"n":1e308,"s":1,"l":[],"t":0}}
    JSON.SET flat-document $ [1]; SELECT 1; SET text other PX 8; RPUSH list a; SELECT 0"""
MODULE_FIXTURES = {
    "bf": "BF.ADD bloom a; BF.INSERT full-bloom CAPACITY 1 NONSCALING ITEMS b",
    "cf": "CF.INSERT cuckoo CAPACITY 4 ITEMS a a a b c; CF.RESERVE full-cuckoo 4 EXPANSION 0; CF.ADD full-cuckoo a",
    "cms": "CMS.INITBYDIM sketch 3 2; CMS.INCRBY sketch a 1; CMS.INITBYDIM other-sketch 3 2",
    "topk": "TOPK.RESERVE top 2 1 2 0.5; TOPK.ADD top a b",
    "tdigest": "TDIGEST.CREATE digest COMPRESSION 1; TDIGEST.ADD digest 1 2 3 4 5 6 7 8 9; TDIGEST.CREATE empty-digest",
    "timeseries": "TS.CREATE series; TS.CREATE compaction; TS.CREATERULE series compaction AGGREGATION sum 2;"
    "TS.CREATE plain-series LABELS a b; TS.MADD series 0 1 series 3 2 plain-series 1 1",
    "vector_set": "VADD vectors VALUES 3 1 2 3 a SETATTR 1; VADD vectors VALUES 3 0 1 0 b; VADD one-vector FP32 abcd a",
}
"""Only the commands of each group get these, since most followers in the tests lack the modules."""
CORRUPT_HLL = b"HYLL\x01" + bytes(10) + b"\x80\x5f\xff"
"""Sparse, with only the first half of its registers."""

_SMALL = "0 1 1 2 3 -1 -2 100"
_IDS = "0 1-1 2-1 3-0 5-0 6-1 9"
_BY_TYPE = {
    "string": "a a b c 1 2.5 ''",
    "integer": f"{_SMALL} {_SMALL} 9223372036854775807",
    "double": "0 1 2 -1 0.5 inf -inf 1e308",
    "pattern": "# nosort * timed-*->a",
}
_BY_NAME = {
    "id last-id stream-id max_deleted_entry_id": _IDS,
    "exactly maxcount": "1 2 4",
    "maxsize": "1 60 200",
    "threshold": "0 1 2 3 100",
    "group groupname": "a a a b",
    "consumer consumername pid iid": "a b",
    "longitude": "13 13.1 0",
    "latitude": "38 38 0",
    "radius width height": "0 1 1000",
    "milliseconds ttl": "0 2 9 100000",
    "seconds idmp-duration": "0 1 100",
    "timeout min-idle-time": "0 0 0 5",
    "encoding": "u2 i8",
    "offset": "0 1 100",
    "db destination-db index1 index2": "0 1",
    "path": "$ . $..n $..s $..l $..t $..* $.o $.missing .n .l $[0] $.l[*]",
    "subcommand": "TODENSE GETREG DECODE ENCODING",
    "lowerbound upperbound": "0 5 11",
    "error-rate error probability decay": "0.1 0.5 0.5 1",
    "capacity": "0 4 100",
    "iterator": "1 2 2 3",
    "data": "a a ab",
    "aggregator": "sum max avg",
    "timestamp": "0 1 2 3 5 8 100 *",
}
_BY_COMMAND_AND_NAME = {
    "xreadgroup id": "> > > 0 2-1",
    "xautoclaim start": _IDS,
    "cms.initbydim width": "0 3",
    "cms.incrby increment": "0 1 100 -1 4294967295",
    "topk.reserve width": "0 3",
    "vadd blob": "abcdefghijkl lkjihgfedcba abcd",
    "vadd count": "1 3",
    "vadd links": "16 16 4",
    "setbit value": "0 1",
    "zremrangebylex min": "- [a (c",
    "zremrangebylex max": "+ [a (c",
    "zrangestore min": "0 1 - [b",
    "zrangestore max": "-1 0 + [b",
}
_JSON_VALUES = '1 "y" null {} [] {"n":null} {"n":1} true'
_COUNTS = (b"numkeys", b"numfields", b"numids", b"num-vertices")


@cache
def documents() -> dict[str, Argument]:
    """The COMMAND DOCS of every write that clients can send and that is logged as it is, by name."""
    client, found = World().connect(), {}
    client("HELLO 3")
    for name, document in client("COMMAND DOCS").items():
        found |= {name: document, **document.get(b"subcommands", {})}
    writes = sorted(each.name for each in TABLE.with_subcommands() if each.effect is not None)
    return {name: found[name.encode()] for name in writes if not name.startswith("redraft|")}


class CallGenerator:
    """Draws the calls of one command."""

    def __init__(self, name: str, random: Random, now_ms: int) -> None:
        self._name = name
        self._random = random
        self._now_ms = now_ms
        self._group = documents()[name][b"group"].decode()

    def call(self) -> list[bytes]:
        """The command's name and arguments."""
        return [*self._name.upper().encode().split(b"|"), *self._row(documents()[self._name].get(b"arguments", []))]

    def _row(self, arguments: list[Argument]) -> list[bytes]:
        words, count = list[bytes](), None
        for argument in arguments:
            if argument[b"name"] in _COUNTS:
                count = self._random.randint(1, 2)
                words.append(b"%d" % count)
            else:
                words += self._repeated(argument, count)
                count = None
        return words

    def _repeated(self, argument: Argument, count: int | None) -> list[bytes]:
        flags = argument.get(b"flags", ())
        if b"optional" in flags and self._random.random() < 0.6:
            return []
        token = [argument[b"token"]] if b"token" in argument else []
        count = count or (self._random.choice([1, 1, 2, 3]) if b"multiple" in flags else 1)
        if b"multiple_token" in flags:
            return [word for _ in range(count) for word in (*token, *self._one(argument))]
        return token + [word for _ in range(count) for word in self._one(argument)]

    def _one(self, argument: Argument) -> list[bytes]:
        match argument[b"type"]:
            case b"pure-token":
                return []
            case b"oneof":
                return self._repeated(self._random.choice(argument[b"arguments"]), None)
            case b"block":
                return self._row(argument[b"arguments"])
        return [self._word(argument[b"name"].decode(), argument[b"type"].decode())]

    def _word(self, name: str, kind: str) -> bytes:
        random = self._random
        if kind == "key":
            usual = KEYS[self._group].split() if self._group in KEYS and random.random() < 0.9 else ALL_KEYS
            return random.choice(usual if random.random() < 0.85 else ["missing"]).encode()
        if kind == "unix-time":
            time_ms = self._now_ms + random.choice([-5, 3, 9, 100_000])
            return b"%d" % (time_ms if "milli" in name else time_ms // 1000)
        if name == "serialized-value":
            return random.choice([*PAYLOADS[:1], LOADED] if self._name == "vload" else PAYLOADS)
        if self._group == "json" and (name, kind) == ("value", "string"):
            return random.choice(_JSON_VALUES.split()).encode()
        by_name = next((words for names, words in _BY_NAME.items() if name in names.split()), None)
        words = _BY_COMMAND_AND_NAME.get(f"{self._name} {name}") or by_name or _BY_TYPE[kind]
        return random.choice(words.split()).strip("'").encode()


def run_calls(
    world: World, name: str, seed: int, rounds: int, *, with_json: bool = True, with_field_ttls: bool = True
) -> Iterator[tuple[list[bytes], Any]]:
    """Run calls of a command among others of its group, and yield each with its reply. Each round begins with the
    fixtures. Every third call is repeated, which usually does nothing."""
    random = Random(f"{name} {seed}")
    group = documents()[name][b"group"]
    relatives = [other for other, document in documents().items() if document[b"group"] == group]
    omitted = ("JSON",) * (not with_json) + ("HPEXPIRE",) * (not with_field_ttls)
    lines = f"{FIXTURES};{MODULE_FIXTURES.get(group.decode(), '')}".replace("\n", ";").split(";")
    fixtures = [line for line in map(str.strip, lines) if line and not line.startswith(omitted)]
    client = world.connect()
    for _ in range(rounds):
        client.pipeline(*fixtures)
        if random.random() < 0.5:
            client("SET", "corrupt-hll", CORRUPT_HLL)
        client.pipeline(*[f"PEXPIRE {key} {random.randint(1, 20)}" for key in random.sample(ALL_KEYS, 5)])
        yield [b"FIXTURES"], None
        for _ in range(12):
            chosen = name if random.random() < 0.6 else random.choice(relatives)
            call = CallGenerator(chosen, random, world.clock.now_ms()).call()
            for _ in range(random.choice([1, 1, 2])):
                client.send(pack(tuple(call)))
                world.settle()
                replies = client.replies()
                if client.session.blocked:  # it stays as a waiter
                    client = world.connect()
                yield call, replies[0] if replies else None
            world.clock.ns += random.randrange(4) * 1_000_000
