"""Random commands that keep a few values of each type at some hundred members, so that they span many tiny pages."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from support.shell import NOW_MS

_NOT_COMPACT = [f"HSET {key} {'f' * 70} 1" for key in "ab"]
SETUP = {
    "stream": ["XGROUP CREATE a g 0 MKSTREAM", "XGROUP CREATE a h 0", "XGROUP CREATE b g 0 MKSTREAM"],
    "idempotent stream": ["XGROUP CREATE a g 0 MKSTREAM", "XCFGSET a IDMP-DURATION 1 IDMP-MAXSIZE 4"],
    "hash": _NOT_COMPACT,
    "expiring hash": _NOT_COMPACT,
}
_ANY_TYPE = (
    "COPY {key} {key} REPLACE | RENAME {key} {key} | DUMP {key} | OBJECT ENCODING {key} | PEXPIRE {key} 99999999"
    " | PERSIST {key} | TYPE {key}"
)
_TEMPLATES = {
    "list": "RPUSH {key} {members} | LPUSH {key} {members} | RPUSH {key} {member} | LPOP {key} | RPOP {key} {few}"
    " | LPOP {key} {few} | LINDEX {key} {index} | LSET {key} {index} {member} | LRANGE {key} {index} {index}"
    " | LINSERT {key} BEFORE {member} {member} | LREM {key} {signed} {member} | LTRIM {key} {few} -{one}"
    " | LPOS {key} {member} RANK -{one} COUNT {few} | LPOS {key} {member} COUNT 0 MAXLEN {number}"
    " | LMOVE {key} {key} LEFT RIGHT | SORT {key} ALPHA LIMIT {number} 5 | LMPOP 2 a b RIGHT COUNT {one}"
    " | LMOVEM {key} {key} LEFT LEFT COUNT {number} OBO | LMOVEM {key} {key} RIGHT LEFT EXACTLY {one} BULK",
    "hash": "HSET {key} {pairs} | HSET {key} {member} {number} | HDEL {key} {some} | HGET {key} {member}"
    " | HDEL {key} {members} | HMGET {key} {many} | HTTL {key} FIELDS 12 {many}"
    " | HMGET {key} {some} | HINCRBY {key} {member} 1 | HGETALL {key} | HKEYS {key} | HVALS {key} | HLEN {key}"
    " | HRANDFIELD {key} {signed} WITHVALUES | HRANDFIELD {key} {number} | HSCAN {key} {cursor} COUNT {one}",
    "expiring hash": "HSET {key} {pairs} | HSETEX {key} PX {number}1 FIELDS 2 {member} 1 {member} 2 | HDEL {key} {some}"
    " | HPEXPIRE {key} {number}0 FIELDS 3 {some} | HPEXPIRE {key} {number} FIELDS 3 {some} | HLEN {key}"
    " | HDEL {key} {many} | HPEXPIRE {key} {number}0 GT FIELDS 12 {many} | HGETEX {key} PX {number} FIELDS 12 {many}"
    " | HSETEX {key} PX 1{number} FIELDS 6 {many} | HPERSIST {key} FIELDS 12 {many} | HMGET {key} {many}"
    " | HPERSIST {key} FIELDS 3 {some} | HPTTL {key} FIELDS 3 {some} | HGETALL {key} | HGETDEL {key} FIELDS 3 {some}"
    " | HRANDFIELD {key} {signed} WITHVALUES | HSCAN {key} {cursor} COUNT {one} | HSET {key} {member} {number}",
    "set": "SADD {key} {members} | SADD {key} {number} {number} | SREM {key} {some} | SPOP {key} | SPOP {key} {few}"
    " | SREM {key} {members} | SMISMEMBER {key} {many} | SPOP {key} 1{one}"
    " | SMISMEMBER {key} {some} | SRANDMEMBER {key} {signed} | SRANDMEMBER {key} {number} | SMEMBERS {key}"
    " | SSCAN {key} {cursor} COUNT {one} | SMOVE {key} {key} {member} | SINTER a b | SUNION a b | SDIFF {key} {key}"
    " | SINTERCARD 2 a b | SUNIONSTORE {key} a b | SDIFFSTORE c a b | SINTERSTORE c a b | SPOP {key} {number}"
    " | SUNIONCARD 3 a b c | SUNIONCARD 2 {key} {key} LIMIT {number} | SDIFFCARD 2 {key} {key} LIMIT {number}",
    "sorted set": "ZADD {key} {scored} | ZADD {key} {scored} | ZINCRBY {key} {signed} {member} | ZREM {key} {some}"
    " | ZREM {key} {members} | ZMSCORE {key} {many} | ZADD {key} GT CH {scored} | ZPOPMAX {key} 1{one}"
    " | ZRANK {key} {member} WITHSCORE | ZRANGE {key} {index} {index} REV WITHSCORES | ZMSCORE {key} {some}"
    " | ZRANGEBYSCORE {key} ({number} +inf LIMIT {few} {few} | ZCOUNT {key} {few} {number} | ZPOPMIN {key} {few}"
    " | ZPOPMAX {key} | ZREMRANGEBYRANK {key} {few} {few} | ZREMRANGEBYSCORE {key} {few} {number}"
    " | ZRANDMEMBER {key} {signed} | ZSCAN {key} {cursor} COUNT {one} | ZUNIONSTORE {key} 2 a b | ZINTER 2 a b"
    " | ZDIFF 2 a b WITHSCORES | ZRANGESTORE c {key} {few} {number} | ZINTERCARD 2 a b",
    "stream": " | ".join(["XADD {key} {id} f {member}"] * 14) + " | XADD {key} {id} {member} 1 g 2"
    " | XADD {key} MAXLEN ~ 3{one}0 {id} f v | XTRIM {key} MAXLEN 1{one}{few} | XTRIM {key} MINID ~ {old}"
    " | XTRIM {key} MINID {old} ACKED | XTRIM {key} MAXLEN 1{one}{few} DELREF | XDEL {key} {old} {old}"
    " | XRANGE {key} {old} + COUNT {one} | XREVRANGE {key} {old} - COUNT {one} | XACK {key} {group} {old} {old}"
    " | XREADGROUP GROUP {group} c{few} COUNT {one} STREAMS {key} > | XREADGROUP GROUP {group} c1 STREAMS {key} >"
    " | XREADGROUP GROUP {group} c{few} COUNT 3 STREAMS {key} {old} | XPENDING {key} {group} | XINFO GROUPS {key}"
    " | XREADGROUP GROUP {group} c{few} COUNT 3 CLAIM {number} STREAMS {key} > | XINFO CONSUMERS {key} {group}"
    " | XPENDING {key} {group} IDLE {few} {old} + {one} c{few} | XCLAIM {key} {group} c{few} 0 {old} {old}"
    " | XAUTOCLAIM {key} {group} c{few} {few} {old} COUNT {one} | XGROUP DELCONSUMER {key} {group} c{few}"
    " | XINFO STREAM {key} FULL COUNT {few} | XACKDEL {key} {group} ACKED IDS 2 {old} {old} | XREAD STREAMS {key} +"
    " | XNACK {key} {group} FAIL IDS 1 {old} | XGROUP SETID {key} {group} {old} | XINFO STREAM {key}"
    " | XREADGROUP GROUP {group} c{few} MAXSIZE 1{number} STREAMS {key} > | XREAD MAXSIZE 1{number} STREAMS {key} 0",
    "idempotent stream": "XADD {key} IDMP p{few} i{one} * f v | XADD {key} IDMP {member} i * f v | XINFO STREAM {key}"
    " | XADD {key} IDMPAUTO p{one} * f {few} | XREADGROUP GROUP g c{few}{few} STREAMS a > | XINFO CONSUMERS a g"
    " | XGROUP DELCONSUMER a g c{few}{few} | XREADGROUP GROUP g c{few} NOACK STREAMS a >",
    "string": "APPEND {key} {text} | SETRANGE {key} {number}{few} {text} | GETRANGE {key} {index} {index} | GET {key}"
    " | SETBIT {key} {number}{few}{few} 1 | GETBIT {key} {number}{few} | BITCOUNT {key} {index} {index} BIT"
    " | BITPOS {key} 1 {index} | BITFIELD {key} INCRBY i13 {number}{few} 77 GET u8 {number} | STRLEN {key}"
    " | SET {key} {text}{text} | BITOP XOR {key} a b | MGET a b | GETEX {key} PERSIST | INCR {key} | PFADD c {member}"
    " | PFCOUNT c | SET {key} {text} GET | DIGEST {key}",
}  # fmt: skip
TYPES = tuple(_TEMPLATES)


class LargeCommands:
    """Draws the commands of one type."""

    def __init__(self, kind: str, random: Random) -> None:
        self._random, self._step = random, 0
        self._templates = _TEMPLATES[kind].split(" | ")
        self._words: dict[str, Callable[[], object]] = {
            "key": lambda: random.choice("aaab"),
            "group": lambda: random.choice("ggh"),
            "one": lambda: random.randint(1, 9),
            "few": lambda: random.randint(0, 5),
            "signed": lambda: random.randint(-5, 5),
            "number": lambda: random.randrange(300),
            "index": lambda: random.randint(-200, 200),
            "cursor": lambda: random.choice((0, random.getrandbits(32))),
            "member": lambda: f"m{random.randrange(300)}",
            "text": lambda: random.randbytes(random.randint(1, 200)).hex(),
            "id": lambda: f"{NOW_MS + self._step // 2}-{self._step % 2}",
            "old": lambda: f"{NOW_MS + random.randint(0, self._step) // 2}-{random.randrange(2)}",
            "many": lambda: " ".join(["{member}"] * 12).format_map(self),
            "some": lambda: "{member} {member} {member}".format_map(self),
            "members": lambda: self._repeated("{member}"),
            "pairs": lambda: self._repeated("{member} {number}"),
            "scored": lambda: self._repeated("{number} {member}"),
        }

    def __getitem__(self, name: str) -> object:
        return self._words[name]()

    def _repeated(self, template: str) -> str:
        return " ".join([template] * self._random.randint(1, 70)).format_map(self)

    def draw(self) -> str:
        self._step += 1
        templates = _ANY_TYPE.split(" | ") if self._random.random() < 0.03 else self._templates
        return self._random.choice(templates).format_map(self)
