"""A row for each command and its main options, under the growth that Redis documents for such a call.

N is the size of the keyspace and of each value in `data`, so a call whose own arguments and reply are small is
`LOGARITHMIC` unless Redis visits the value or the keyspace. A row has calls separated by `;`. The one in brackets is
measured, or else the last. `{i}`, `{j}` and `{k}` are numbers that are new in each run of the row, and `{run}` rises
with each run of any row. `{members}`, `{pairs}` and `{scored}` have `{n}`, a tenth of N, items.
`support.complexity_subjects` defines the other words in braces.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

LIBRARY = (
    "#!lua name=lib\nredis.register_function{function_name='size', flags={'no-writes'},"
    " callback=function(keys) return redis.call('HLEN', keys[1]) end}"
)
INDEX = "FT.CREATE index PREFIX 1 doc: SCHEMA word TEXT tag TAG number NUMERIC"
SCRIPT = "return redis.call('HLEN', KEYS[1])"


def data(size: int) -> Iterator[tuple[object, ...]]:
    """The commands that create the keys."""
    numbers = range(size)
    members = [f"m{each}" for each in numbers]
    pairs = [word for each in members for word in (each, 7)]
    yield "MSET", *[word for each in numbers for word in (f"key:{each}", each)]
    yield "SET", "string", "x" * 20 * size
    yield "MSET", "text1", "ab" * (size // 20), "text2", "ba" * (size // 20)
    yield "RPUSH", "list", *[f"{each:024}" for each in numbers]
    yield "HSET", "hash", "f" * 70, 1, *pairs
    yield "HSET", "expiring", "f" * 70, 1, *pairs
    yield "HEXPIRE", "expiring", 9000, "FIELDS", size, *members
    yield "SADD", "few", "m1", "m2"
    for name in "set", "set2":
        yield "SADD", name, *members
    for name, factor in ("zset", 7919), ("zset2", 1), ("lex", 0):
        yield "ZADD", name, *[word for each in numbers for word in (each * factor % size, members[each])]
    yield "GEOADD", "geo", *[word for each in numbers for word in (each % 100 - 50, each // 100, members[each])]
    for name in "hll", "hll2":
        yield "PFADD", name, *members
        yield "PFDEBUG", "TODENSE", name
    yield "JSON.SET", "array", "$", json.dumps({"n": 1, "s": "x", "b": True, "few": [1], "all": [*numbers]})
    yield "JSON.SET", "object", "$", json.dumps(dict.fromkeys(members, 1))
    # Even the smaller tree needs more branches than a call has hashes, or their paths would share them.
    yield "BF.INSERT", "bloom", "CAPACITY", 4000 * size, "ITEMS", *members[:50]
    yield "CF.INSERT", "cuckoo", "CAPACITY", 200 * size, "ITEMS", *members[:200]
    yield "TS.CREATE", "series", "CHUNK_SIZE", 256, "DUPLICATE_POLICY", "LAST", "LABELS", "name", "large"
    yield "TS.MADD", *[word for each in range(size // 16 * 64 + 1) for word in ("series", 10 * each, each % 1000 / 7)]
    yield from [("TS.ADD", f"series:{each}", 1, 1, "LABELS", "all", 1, "name", each) for each in range(size // 4)]
    yield "TS.CREATERULE", "series:1", "series:2", "AGGREGATION", "avg", 1
    yield "TS.QUERYINDEX", "name=1"
    yield "CMS.INITBYDIM", "sketch", 50 * size, 2
    yield "TOPK.RESERVE", "top", 5, 25 * size, 2, 0.9
    yield "TDIGEST.CREATE", "digest", "COMPRESSION", 2
    yield "TDIGEST.ADD", "digest", *numbers
    yield from [("VADD", "vectors", "VALUES", 2, 1, each, f"m{each}", "SETATTR", f'{{"n":{each}}}') for each in numbers]
    yield "XGROUP", "CREATE", "stream", "g", 0, "MKSTREAM"
    yield from [("XADD", "stream", each + 1, "f", "v") for each in numbers]
    yield "XREADGROUP", "GROUP", "g", "c", "COUNT", size - 50, "STREAMS", "stream", ">"
    for name in "groups", "consumers":
        yield from [("XADD", name, each + 1, "f", "v") for each in range(size // 4 + 100)]
        yield "XGROUP", "CREATE", name, "g", 0
    for each in range(size // 4):
        yield "XGROUP", "CREATE", "groups", f"g{each}", 0
        yield "XREADGROUP", "GROUP", f"g{each}", "c", "COUNT", 1, "STREAMS", "groups", ">"
        yield "XREADGROUP", "GROUP", "g", f"c{each}", "COUNT", 1, "STREAMS", "consumers", ">"
        yield "XADD", "producers", "IDMP", f"p{each}", "i", "*", "f", "v"
        yield "HSET", f"doc:{each}", "word", f"w{each} all", "tag", f"t{each}", "number", each
    yield "FUNCTION", "LOAD", LIBRARY
    yield "SCRIPT", "LOAD", SCRIPT


def _for_each(keys: str, rows: str) -> str:
    return " | ".join(re.sub(r"\bKEY\b", key, rows) for key in keys.split())


_KEYS = (
    _for_each(
        "string list hash expiring set zset stream groups",
        """EXISTS KEY | TYPE KEY | TOUCH KEY | EXPIRE KEY 900{i} | PERSIST KEY
        | [RENAME KEY moved] ; RENAME moved KEY | OBJECT ENCODING KEY | MEMORY USAGE KEY""",
    )
    + """ | PEXPIRE hash 900000{i} GT | EXPIREAT hash 400000000{i} | PEXPIREAT hash 400000000000{i} | TTL hash
        | PTTL hash | EXPIRETIME hash | PEXPIRETIME hash | PERSIST hash | [RENAMENX set moved] ; RENAME moved set
        | [MOVE zset 1] ; SELECT 1 ; MOVE zset 0 | OBJECT REFCOUNT hash | OBJECT IDLETIME hash
        | CONFIG SET maxmemory-policy allkeys-lfu ; [OBJECT FREQ hash] ; CONFIG SET maxmemory-policy noeviction
        | DEL key:{i} | UNLINK key:1{i} | RANDOMKEY | SCAN 0 | SCAN 0 MATCH *7* COUNT 5 | SCAN 0 TYPE hash | DBSIZE
        | CLUSTERSCAN 0 | [SWAPDB 0 1] ; SWAPDB 0 1 | DUMP few | RESTORE made 0 {dump} REPLACE
        | RESTORE-ASKING made 0 {dump} REPLACE | WAIT 0 0 | WAITAOF 0 0 0
        | SORT list BY nosort LIMIT 5 2"""
)
_STRINGS = """GET key:200 | SET made v | SET made v EX 900 GET | SET made w IFEQ v | SETNX new{i} v
    | SETEX made 900 v | PSETEX made 900000 v | GETSET made v | GETDEL key:2{i} | GETEX key:200 EX 900
    | MGET key:200 key:201 | MSET a 1 b 2 | MSETNX a{i} 1 b{i} 2 | MSETEX 2 a 1 b 2 EX 900 | DELEX key:3{i}
    | DELIFEQ string x | INCR a | DECR a | INCRBY a 2 | DECRBY a 2 | INCRBYFLOAT b 0.5 | INCREX a | APPEND string x
    | STRLEN string | GETRANGE string 900 909 | SUBSTR string 900 909 | SETRANGE string 900 {i}
    | SETBIT string 9{i} 1 | GETBIT string 9000 | BITCOUNT string 9 99 | BITPOS string 1 9 99 | BITPOS string 0
    | BITFIELD string INCRBY u8 800 1 | BITFIELD_RO string GET u8 800 | PFADD hll new{i} | PFCOUNT hll
    | PFCOUNT hll hll2 | PFMERGE merged hll hll2 | PFDEBUG ENCODING hll"""
_LISTS = """LPUSH list 1 | RPUSH list 1 2 | LPUSHX list 1 | RPUSHX list 1 | LPOP list | RPOP list 2 | LLEN list
    | LMPOP 1 list LEFT COUNT 2 | LMOVE list list LEFT RIGHT | RPOPLPUSH list list | BLPOP list 0 | BRPOP list 0
    | BLMOVE list list RIGHT LEFT 0 | BRPOPLPUSH list list 0 | BLMPOP 0 1 list RIGHT | LTRIM list 1 -2
    | LMOVEM list list LEFT RIGHT COUNT 3 BULK | BLMOVEM list list RIGHT RIGHT 0 EXACTLY 3 OBO
    | LINDEX list -1 | LSET list 0 1 | LRANGE list 0 9 | LRANGE list -9 -1 | LPOS list none MAXLEN 9
    | LPUSH list 7 ; LREM list 1 7 | RPUSH list 7 ; LREM list -1 7 | LPUSH list 7 ; LINSERT list AFTER 7 1"""
_HASHES = (
    _for_each(
        "hash expiring",
        """HSET KEY new{i} 1 | HSET KEY m1{i} 1 m2{i} 1 | HMSET KEY m5 {i} | HSETNX KEY other{i} 1 | HDEL KEY m{i}
        | HINCRBY KEY m6 1 | HINCRBYFLOAT KEY m7 0.5 | HGET KEY m8 | HMGET KEY m8 none | HEXISTS KEY m8
        | HSTRLEN KEY m8 | HLEN KEY | HRANDFIELD KEY | HRANDFIELD KEY 3 WITHVALUES | HRANDFIELD KEY -3
        | HSCAN KEY 0 COUNT 3 | HSCAN KEY 2000000000 MATCH m1* COUNT 3 NOVALUES | HGETDEL KEY FIELDS 1 m3{i}
        | HTTL KEY FIELDS 1 m9""",
    )
    + """ | HEXPIRE expiring 90{i} FIELDS 1 m9 | HPEXPIRE expiring 900000{i} GT FIELDS 1 m9
        | HPTTL expiring FIELDS 1 m9 | HEXPIREAT expiring 400000000{i} FIELDS 1 m9
        | HPEXPIREAT expiring 400000000000{i} FIELDS 1 m9 | HEXPIRETIME expiring FIELDS 1 m9
        | HPEXPIRETIME expiring FIELDS 1 m9 | HPERSIST expiring FIELDS 1 m1{i}
        | HGETEX expiring EX 90{i} FIELDS 1 m9 | HSETEX expiring FXX EX 90{i} FIELDS 1 m9 1"""
)
_SETS = """SADD set new{i} | SREM set m{i} | SMOVE set set2 m1{i} | SPOP set | SPOP set 3 | SCARD set
    | SISMEMBER set m5 | SMISMEMBER set m5 none | SRANDMEMBER set | SRANDMEMBER set 3 | SRANDMEMBER set -3
    | SSCAN set 0 COUNT 3 | SINTER set few | SINTERSTORE made set few | SINTERCARD 2 set few
    | SINTERCARD 2 set set2 LIMIT 3 | SDIFF few set | SDIFFSTORE made few set | SDIFFCARD 2 few set
    | SDIFFCARD 2 set few LIMIT 3 | SUNIONCARD 2 few set | SUNIONCARD 2 set set2 LIMIT 3"""
_SORTED_SETS = """ZADD zset {i} new{i} | ZADD zset GT CH 9{i} m5 | ZADD zset XX INCR 1 m6 | ZINCRBY zset 100 m7
    | ZREM zset m{i} | ZCARD zset | ZSCORE zset m5 | ZMSCORE zset m5 none | ZRANK zset m5 WITHSCORE
    | ZREVRANK zset m5 | ZRANDMEMBER zset | ZRANDMEMBER zset 3 WITHSCORES | ZSCAN zset 0 COUNT 3 | ZPOPMIN zset
    | ZPOPMAX zset 2 | ZMPOP 1 zset MIN COUNT 2 | BZPOPMIN zset 0 | BZPOPMAX zset 0 | BZMPOP 0 1 zset MAX
    | ZRANGE zset 200 205 | ZRANGE zset +inf 9 BYSCORE REV LIMIT 0 3 WITHSCORES | ZRANGE lex [m2 + BYLEX LIMIT 0 3
    | ZREVRANGE zset 200 205 | ZRANGEBYSCORE zset 200 205 | ZREVRANGEBYSCORE zset +inf -inf LIMIT 0 3
    | ZRANGEBYLEX lex - + LIMIT 0 3 | ZREVRANGEBYLEX lex + - LIMIT 0 3 | ZRANGESTORE made zset 200 205
    | ZCOUNT zset 9 +inf | ZLEXCOUNT lex [m1 + | ZREMRANGEBYRANK zset 200 201 | ZREMRANGEBYSCORE zset 1{i} 1{i}
    | ZREMRANGEBYLEX lex [m1{i} [m1{i} | ZINTER 2 zset few | ZINTERSTORE made 2 zset few | ZINTERCARD 2 zset few
    | ZINTERCARD 2 zset zset2 LIMIT 3 | ZDIFF 2 few zset | ZDIFFSTORE made 2 few zset | GEOADD geo 1.{i} 70 new
    | GEOPOS geo m5 | GEOHASH geo m5 | GEODIST geo m5 m6 | GEOSEARCH geo FROMMEMBER m150 BYRADIUS 9 km
    | GEOSEARCH geo FROMLONLAT 0 1 BYBOX 9 9 km ASC | GEOSEARCH geo FROMLONLAT 0 1 BYRADIUS 20000 km COUNT 2 ANY
    | GEOSEARCHSTORE made geo FROMMEMBER m150 BYRADIUS 9 km | GEORADIUS geo 0 1 9 km
    | GEORADIUSBYMEMBER geo m150 9 km | GEORADIUS_RO geo 0 1 9 km | GEORADIUSBYMEMBER_RO geo m150 9 km"""
_STREAMS = (
    _for_each(
        "stream groups consumers",
        """XADD KEY * f v | XLEN KEY | XRANGE KEY 90 + COUNT 2 | XREVRANGE KEY + - COUNT 2
        | XREAD COUNT 2 STREAMS KEY 90 | XREADGROUP GROUP g c COUNT 5 STREAMS KEY >
        | XREADGROUP GROUP g c COUNT 2 STREAMS KEY 0 | XREADGROUP GROUP g new{i} COUNT 1 NOACK STREAMS KEY >
        | XREADGROUP GROUP g c COUNT 1 CLAIM 0 STREAMS KEY > | XREADGROUP GROUP g c COUNT 1 STREAMS KEY stream 0 0
        | XREAD MAXSIZE 99 STREAMS KEY 90 | XREADGROUP GROUP g c MAXSIZE 99 STREAMS KEY 0
        | XPENDING KEY g - + 2 | XPENDING KEY g - + 2 c | XCLAIM KEY g d{i} 0 {i}
        | XAUTOCLAIM KEY g d{i} 0 0 COUNT 2 | XNACK KEY g FAIL IDS 1 {i} | XACK KEY g {i}
        | XGROUP CREATE KEY made{i} $ | XGROUP SETID KEY made{i} 0 | XGROUP DESTROY KEY made{i}
        | XGROUP CREATECONSUMER KEY g made{i} | XGROUP DELCONSUMER KEY g made{i} | XINFO STREAM KEY | XDEL KEY 1{i}
        | XDELEX KEY IDS 1 {i} | XACKDEL KEY g IDS 1 {j} | XDELEX KEY DELREF IDS 1 1{i}
        | XACKDEL KEY g ACKED IDS 1 {k} | XTRIM KEY MINID {i} | XTRIM KEY MINID {i} ACKED
        | XADD KEY MAXLEN ~ 9000 * f v | XSETID KEY 190000000000{i}""",
    )
    + """ | XPENDING stream g | XINFO GROUPS consumers | XINFO CONSUMERS groups g | XINFO STREAM stream FULL COUNT 2
        | XADD producers IDMP p{i} i{i} * f v | XADD producers IDMPAUTO p1 * f {i}
        | SAVE ; XADD groups * f v ; XREADGROUP GROUP g{i} c COUNT 1 STREAMS groups > ; SAVE
        | SAVE ; XREADGROUP GROUP g c{i} COUNT 1 STREAMS consumers > ; SAVE | XCFGSET stream IDMP-DURATION 9{i}
        | XADD producers 190000000000{i} f v ; XIDMPRECORD producers p2 i{i} 190000000000{i}"""
)
_JSON = """JSON.SET array $.n {i} | JSON.SET object $.new{i} 1 | JSON.MSET array $.n 1 object $.m5 {i}
    | JSON.MERGE object $.m6 {i} | JSON.DEL object $.m{i} | JSON.FORGET object $.m1{i} | JSON.GET object $.m5
    | JSON.GET array $.all[200] | JSON.MGET array object $.n | JSON.STRLEN array $.s | JSON.ARRLEN array $.all
    | JSON.OBJLEN object | JSON.OBJKEYS array | JSON.TYPE array $.all | JSON.RESP array $.few
    | JSON.DEBUG MEMORY array $.n | JSON.NUMINCRBY array $.n 1 | JSON.NUMMULTBY array $.n 2
    | JSON.NUMPOWBY array $.n 1 | JSON.TOGGLE array $.b | JSON.STRAPPEND array $.s '"x"' | JSON.CLEAR array $.few
    | JSON.ARRAPPEND array $.all 1 | JSON.ARRPOP array $.all"""
_TIME_SERIES = """TS.CREATE ts{run} LABELS a b | TS.ALTER series RETENTION 0 | TS.ADD series:9 9000{run} 1
    | TS.ADD series 1{i}5 1 | TS.MADD series 2{i}5 1 series:3 9{run} 1 | TS.INCRBY series:4 1 | TS.DECRBY series:5 1
    | TS.DEL series 1{i}0 1{i}9 | TS.GET series | TS.GET series:2 LATEST | TS.INFO series | TS.ADD series:1 9{run} 1
    | TS.RANGE series 500 600 | TS.REVRANGE series - + COUNT 3 | TS.RANGE series - + COUNT 2 AGGREGATION avg 50
    | [TS.CREATERULE series series:6 AGGREGATION sum 9] ; TS.DELETERULE series series:6
    | TS.CREATERULE series series:6 AGGREGATION sum 9 ; TS.DELETERULE series series:6
    | TS.QUERYINDEX all=1 name=7 | TS.MGET FILTER name=(7,large) | TS.MRANGE 500 600 FILTER name=large
    | TS.MREVRANGE - + COUNT 1 FILTER name=large | REDRAFT LOAD-SERIES series:8 1234567812345678"""
_SKETCHES = """BF.RESERVE bf{run} 0.1 9 | BF.ADD bloom {i} | BF.MADD bloom a{i} b{i} | BF.INSERT bloom ITEMS c{i}
    | BF.EXISTS bloom m1 | BF.MEXISTS bloom m1 x | BF.CARD bloom | BF.INFO bloom | BF.DEBUG bloom | BF.SCANDUMP bloom 0
    | BF.LOADCHUNK bloom 9 {i} | CF.RESERVE cf{run} 9 | CF.ADD cuckoo {i} | CF.ADDNX cuckoo a{i} | CF.DEL cuckoo m{i}
    | CF.INSERT cuckoo ITEMS b{i} | CF.INSERTNX cuckoo ITEMS c{i} | CF.EXISTS cuckoo m1 | CF.MEXISTS cuckoo m1 x
    | CF.COUNT cuckoo m1 | CF.INFO cuckoo | CF.DEBUG cuckoo | CF.SCANDUMP cuckoo 0 | CF.LOADCHUNK cuckoo 9 {i}
    | CMS.INITBYDIM cms{run} 9 2 | CMS.INITBYPROB cms{run} 0.1 0.1 | CMS.INCRBY sketch {i} 1 | CMS.QUERY sketch a
    | CMS.INFO sketch | TOPK.RESERVE top{run} 3 | TOPK.ADD top {i} | TOPK.INCRBY top {i} 9 | TOPK.QUERY top a
    | TOPK.COUNT top a | TOPK.LIST top | TOPK.INFO top | TDIGEST.CREATE td{run} | TDIGEST.ADD digest {i}
    | TDIGEST.CREATE td{run} ; TDIGEST.RESET td{run} | TDIGEST.MERGE td{run} 1 digest | TDIGEST.INFO digest
    | TDIGEST.MIN digest | TDIGEST.MAX digest | TDIGEST.QUANTILE digest 0.5 | TDIGEST.CDF digest 9
    | TDIGEST.RANK digest 9 | TDIGEST.REVRANK digest 9 | TDIGEST.BYRANK digest 9 | TDIGEST.BYREVRANK digest 9
    | TDIGEST.TRIMMED_MEAN digest 0.1 0.9"""
_VECTOR_SETS = """VADD vectors VALUES 2 1 2 new{i} | VADD vectors VALUES 2 1 2 m{i} SETATTR 1 | VREM vectors m1{i}
    | VSETATTR vectors m5 {i} | VGETATTR vectors m5 | VEMB vectors m5 | VEMB vectors m5 RAW | VISMEMBER vectors m5
    | VCARD vectors | VDIM vectors | VINFO vectors | VRANDMEMBER vectors | VRANDMEMBER vectors 3
    | VRANGE vectors (m5 + 3 | VADD few-vectors VALUES 2 1 2 a ; VSIM few-vectors ELE a | VLOAD loaded {vectors}"""
_SEARCH = """FT.SEARCH index w7 | FT.SEARCH index @tag:{{t7}} | FT.SEARCH index '@number:[7 9]' SORTBY number
    | FT.SEARCH index 'all w7' | FT.AGGREGATE index w7 LOAD 1 @number | HSET doc:7 number 7.{i} ; FT.SEARCH index w7
    | FT.ALIASADD a{i} index | FT.ALIASUPDATE a index | FT.ALIASUPDATE a index ; FT.ALIASDEL a
    | FT.EXPLAIN index w7 | FT.EXPLAINCLI index w7
    | FT._LIST | FT.INFO index | FT.AGGREGATE index * LOAD 1 @tag WITHCURSOR COUNT 2 ; FT.CURSOR READ index {cursor}
    | FT.AGGREGATE index * LOAD 1 @tag WITHCURSOR COUNT 2 ; FT.CURSOR DEL index {cursor}"""
_SCRIPTS = """EVAL {script} 1 hash | EVAL_RO {script} 1 hash | EVALSHA {sha} 1 hash | EVALSHA_RO {sha} 1 hash
    | FCALL size 1 hash | FCALL_RO size 1 hash | SCRIPT EXISTS {sha} | SCRIPT SHOW {sha} | SCRIPT DEBUG NO
    | SCRIPT FLUSH | SCRIPT LOAD {script} | FUNCTION LIST | FUNCTION DUMP | FUNCTION STATS
    | FUNCTION RESTORE {functions} REPLACE | [FUNCTION DELETE lib] ; FUNCTION LOAD {library}
    | FUNCTION FLUSH | FUNCTION LOAD REPLACE {library} | REDRAFT ONCE once{i} HINCRBY hash m6 1"""
_SESSIONS = """PING | ECHO x | SELECT 1 | QUIT | HELLO 3 | RESET | READONLY | READWRITE | ASKING
    | ACL SETUSER u on >secret ; AUTH u secret | MULTI | MULTI ; DISCARD | WATCH hash | WATCH hash ; UNWATCH
    | WATCH hash ; MULTI ; HSET hash m5 {i} ; XADD groups * f v ; EXEC | CLIENT ID | CLIENT GETNAME
    | CLIENT SETNAME x | CLIENT SETINFO LIB-NAME x | CLIENT INFO | CLIENT LIST | CLIENT KILL ID 999999
    | [CLIENT PAUSE 9 WRITE] ; CLIENT UNPAUSE | CLIENT UNPAUSE | CLIENT REPLY ON | CLIENT ON-UNKNOWN-OUTCOME ERROR
    | CLIENT REDIRECT PROXY | CLIENT NO-EVICT ON | CLIENT NO-TOUCH ON | CLIENT CAPA redirect
    | CLIENT IMPORT-SOURCE OFF | CLIENT UNBLOCK 999999 | CLIENT TRACKING ON BCAST | CLIENT GETREDIR
    | CLIENT TRACKINGINFO | CLIENT TRACKING ON OPTIN ; CLIENT CACHING YES | SUBSCRIBE c | PSUBSCRIBE c*
    | SSUBSCRIBE c | UNSUBSCRIBE c | PUNSUBSCRIBE c* | SUNSUBSCRIBE c | PUBLISH c x | SPUBLISH c x | PUBSUB CHANNELS
    | PUBSUB SHARDCHANNELS | PUBSUB NUMSUB c | PUBSUB SHARDNUMSUB c | PUBSUB NUMPAT | MONITOR | REPLCONF rdb-only 1"""
_SERVER = """INFO | INFO everything | TIME | LASTSAVE | ROLE | LOLWUT | SAVE ; SAVE
    | SAVE ; BGSAVE | SAVE ; BGREWRITEAOF | MEMORY DOCTOR | MEMORY STATS | MEMORY PURGE | MEMORY MALLOC-STATS
    | COMMAND COUNT | COMMAND INFO get | COMMAND DOCS get | COMMAND LIST | COMMAND GETKEYS GET a
    | COMMAND GETKEYSANDFLAGS GET a | ACL WHOAMI | ACL CAT | ACL USERS | ACL LIST | ACL SETUSER u{i} on
    | ACL GETUSER u{i} | ACL DRYRUN default GET a | ACL DELUSER u{i} | ACL GENPASS | ACL LOG | ACL SAVE | ACL LOAD
    | CONFIG GET maxmemory | CONFIG SET timeout 90{i} | CONFIG RESETSTAT | CONFIG REWRITE
    | [HOTKEYS START METRICS 1 CPU] ; HOTKEYS STOP | HOTKEYS GET | HOTKEYS RESET
    | HOTKEYS START METRICS 1 CPU ; HOTKEYS STOP | MODULE LIST
    | SLOWLOG GET | SLOWLOG LEN | SLOWLOG RESET | COMMANDLOG GET 1 slow | COMMANDLOG LEN slow
    | COMMANDLOG RESET slow | LATENCY LATEST | LATENCY HISTORY command | LATENCY GRAPH command | LATENCY HISTOGRAM get
    | LATENCY RESET | LATENCY DOCTOR | DEBUG SLEEP 0 | DEBUG SDSLEN text1 | DEBUG STRUCTSIZE
    | DEBUG SET-ACTIVE-EXPIRE 1 | DEBUG SET-DISABLE-DENY-SCRIPTS 0 | DEBUG CHANGE-REPL-ID | DEBUG JMAP
    | DEBUG DICT-RESIZING 1 | DEBUG PAUSE-CRON 0 | DEBUG QUICKLIST-PACKED-THRESHOLD 1 | DEBUG REPLYBUFFER RESIZING 1
    | DEBUG STRINGMATCH-LEN 9 a* | DEBUG LOG x | DEBUG PROTOCOL integer | DEBUG POPULATE 2 made{i}
    | PFSELFTEST""" + _for_each(
    "OBJECT XGROUP XINFO JSON.DEBUG FT.CURSOR SCRIPT FUNCTION CLIENT PUBSUB MEMORY COMMAND ACL CONFIG HOTKEYS MODULE"
    " SLOWLOG COMMANDLOG LATENCY DEBUG CLUSTER SENTINEL REDRAFT",
    "| KEY HELP",
)
_CLUSTER = """CLUSTER MYID | CLUSTER MYSHARDID | CLUSTER LINKS | CLUSTER INFO | CLUSTER SLOTS | CLUSTER SHARDS
    | CLUSTER NODES | CLUSTER REPLICAS {id} | CLUSTER SLAVES {id} | CLUSTER COUNT-FAILURE-REPORTS {id}
    | CLUSTER SAVECONFIG | CLUSTER KEYSLOT a | CLUSTER COUNTKEYSINSLOT 7
    | CLUSTER GETKEYSINSLOT 7 2 | CLUSTER SLOT-STATS SLOTSRANGE 7 9 | CLUSTER MIGRATION STATUS ALL
    | SENTINEL GET-MASTER-ADDR-BY-NAME mymaster | SENTINEL MASTERS | SENTINEL MASTER mymaster
    | SENTINEL REPLICAS mymaster | SENTINEL SLAVES mymaster | SENTINEL MYID | SENTINEL SENTINELS mymaster
    | SENTINEL CKQUORUM mymaster | REDRAFT TABLE | REDRAFT SHARDS | REDRAFT LEADERS
    | REDRAFT STREAM {describe} | REDRAFT STANDBY FENCE ; REDRAFT STANDBY PROMOTE
    | REDRAFT OVERVIEW | REDRAFT REPORT | REDRAFT MEMBERS | REDRAFT VIEW | REDRAFT STATUS | REDRAFT MOVES
    | REDRAFT TRANSACTIONS | REDRAFT SLOT-BYTES 7 9 | REDRAFT BALANCE-LEADERS | REDRAFT GATEWAY x {level}
    | REDRAFT LOGIN ; REDRAFT LOGIN {login} | SET a 1 ; REDRAFT CHANGES 1 FROM {index}
    | SET a 1 ; REDRAFT ENTRIES 1 {index} | REDRAFT CUT"""
_MEMBERSHIP = """FAILOVER | REDRAFT TRANSFER 2 | REDRAFT TRANSFER 2 ; CLUSTER FAILOVER | REDRAFT JOIN {joiner}
    | REDRAFT LEAVE | REDRAFT PEER {hello} | REDRAFT PEER {hello} ; REDRAFT PROOF {proof} | REDRAFT FOUND {founders}
    | REDRAFT REMOVE 3 | SHUTDOWN"""
_PLACEMENT = """REDRAFT TRANSFER-SHARD 2 2 | REDRAFT REPLICAS 2 1 2 FORCE | REDRAFT REBALANCE PLAN
    | REDRAFT REBALANCE
    | REDRAFT MOVE 0-999 2 | REDRAFT MOVE 0-999 2 ; REDRAFT CANCEL 1 | REDRAFT SPLIT 1 | REDRAFT MERGE 1 2
    | REDRAFT UNSPLIT 1 ALL | REDRAFT CONFIGURE once-limit 5 | REDRAFT UNCONFIGURE once-limit"""


def _each_step(calls: str) -> str:
    """A row for each call of a sequence."""
    steps = [each.strip() for each in calls.split(";")]
    return "".join("|" + ";".join([*steps[:at], f"[{each}]", *steps[at + 1 :]]) for at, each in enumerate(steps))


_INTERNAL = (
    """PEXPIRE key:{i} 1 ; HPEXPIRE expiring 1 FIELDS 1 m{i} ; REDRAFT REAP 9
    | PEXPIRE key:{j} 1 ; REDRAFT REAP-FROM 9 0 '' 0 '' | PEXPIRE key:{k} 1 ; REDRAFT REAP-UNLOCKED 9 4000000000000
    | REDRAFT EVICT ANY key:1{i} | REDRAFT DATABASES {j} | REDRAFT THRESHOLDS 1{i} 64 512 128 64
    | REDRAFT WAIT-RETRY groups | REDRAFT STORE made {record} 0 | REDRAFT FETCH 9 few hash zset groups
    | REDRAFT PORTION 0 few {cursor}
    | REDRAFT APPLY -1 {staging} '' ; REDRAFT APPLY -1 {staging} {staged} ; REDRAFT ADOPT made made rename_to
    | REDRAFT REPLICATION-STATE | REDRAFT RECORDS few | REDRAFT APPLY -1 {replication} {effects}
    | REDRAFT LOCATE hash | REDRAFT DRAW | REDRAFT EVALUATE {inputs} SINTERSTORE made set few
    | REDRAFT SERIES-HEAD series | REDRAFT SERIES series TS.ADD 9000{run}0000 1 | REDRAFT SERIES-QUERY {series_query}
    | REDRAFT CHECK-READ XREADGROUP GROUP g c STREAMS groups > | REDRAFT SEARCH {search}
    | REDRAFT PREPARE {header} entry ; REDRAFT ABORT | REDRAFT GENERATIONS 9{i}
    | [REDRAFT WAIT-SHARE {i} 0 1 BLPOP list 0] ; REDRAFT WAIT-REMOVE {i} DONE list"""
    + _each_step("REDRAFT PREPARE {header} entry ; REDRAFT COMMIT {header}")
    + _each_step("REDRAFT WAITER {i} ; BLPOP none 0 ; REDRAFT UNBLOCK {i}")
    + _each_step("REDRAFT RECEIPT r{i} 4000000000000 x ; REDRAFT GET-RECEIPT r{i}")
    + _each_step("REDRAFT INDEX {indexes} ; REDRAFT ALIAS b other ; REDRAFT DROP-INDEX other")
    + _each_step(
        """REDRAFT WAIT-ADD {i} 0 1 XREADGROUP GROUP g c BLOCK 0 STREAMS groups > ; REDRAFT WAIT-PLACE {i} groups
        ; REDRAFT WAIT-SKIPS {j} 0 XREADGROUP GROUP g c BLOCK 0 STREAMS groups >
        ; REDRAFT WAIT-REMOVE {i} DONE groups"""
    )
    + _each_step(
        """REDRAFT FORGET ; REDRAFT SCRIPT {script} ; REDRAFT PIN-SCRIPT {script} ; REDRAFT HAS-SCRIPT {sha}
        ; REDRAFT GET-SCRIPT {sha} ; REDRAFT UNLOAD lib ; REDRAFT FUNCTIONS lib {library} ; REDRAFT GET-FUNCTIONS x"""
    )
    + _each_step(  # the slot is that of the key `a`
        """REDRAFT SEAL {run}0 15495-15495 0-16383 ; REDRAFT UNSEAL {run}0 ; REDRAFT SEAL {run}0 15495-15495 ''
        ; REDRAFT GIVE {run}0 ; REDRAFT CLEAR {run}0 ; REDRAFT DECLINE {run}1 1 15495-15495 ''
        ; REDRAFT RECEIVE {run}1 2 15495-15495 '' ; REDRAFT BULK {run}1 2 0 0 origin {bulk}
        ; REDRAFT BRING {run}1 2 1 0 0 a {record} ; REDRAFT USAGE {run}1 {usage} ; REDRAFT OWN {run}1 2 2 0 {sources}
        ; REDRAFT CLEAR {run}1"""
    )
    + _each_step(
        """REDRAFT SETTLE {run}0 1 '' ; REDRAFT EXPECT-INDEXES {indexes} ; REDRAFT CLEAR-LIBRARY
        ; REDRAFT SETTLE {run}1 1 0-16383"""
    )
)

REFUSED = {
    "is not supported": """CLUSTER ADDSLOTS 1 | CLUSTER ADDSLOTSRANGE 1 2 | CLUSTER BUMPEPOCH | CLUSTER DELSLOTS 1
        | CLUSTER DELSLOTSRANGE 1 2 | CLUSTER FLUSHSLOTS | CLUSTER FORGET x | CLUSTER MEET 127.0.0.1 1
        | CLUSTER REPLICATE x | CLUSTER RESET | CLUSTER SET-CONFIG-EPOCH 1 | CLUSTER SETSLOT 1 STABLE
        | SENTINEL CONFIG GET x | SENTINEL DEBUG | SENTINEL FAILOVER x | SENTINEL FLUSHCONFIG | SENTINEL INFO-CACHE x
        | SENTINEL IS-MASTER-DOWN-BY-ADDR a 1 1 x | SENTINEL MONITOR x a 1 1 | SENTINEL PENDING-SCRIPTS
        | SENTINEL REMOVE x | SENTINEL RESET x | SENTINEL SET x a b | SENTINEL SIMULATE-FAILURE x""",
    "MODULE command not allowed": "MODULE LOAD x | MODULE LOADEX x | MODULE UNLOAD x",
    "-requested": "DEBUG ERROR requested",
    "already node 1": "REDRAFT INVITE x",  # only a process without data accepts it
    "IOERR": "MIGRATE nowhere 1 hash 0 1",  # a server does it as a client, with DUMP, RESTORE and DEL
}
"""The only calls that may fail, by a part of their error."""

LOGARITHMIC = {
    "keys": _KEYS, "strings": _STRINGS, "lists": _LISTS, "hashes": _HASHES, "sets": _SETS, "sorted sets": _SORTED_SETS,
    "streams": _STREAMS, "json": _JSON, "search": _SEARCH, "scripts": _SCRIPTS, "sessions": _SESSIONS,
    "vector sets": _VECTOR_SETS,
    "server": _SERVER, "cluster": _CLUSTER, "membership": _MEMBERSHIP, "placement": _PLACEMENT,
    "sketches": _SKETCHES,
    "time series": _TIME_SERIES,
    "internal": _INTERNAL, "busy": "SCRIPT KILL | FUNCTION KILL", "refused": "|".join(REFUSED.values()),
    "exports": "REDRAFT RESERVE t{i} 1 | REDRAFT IMAGE 1 ; REDRAFT IMAGE-READ CURRENT 0 9",
}  # fmt: skip
"""O(1) or O(log N)."""

LINEAR = {
    "keys": _for_each(
        "hash zset stream groups", "COPY KEY made REPLACE | DUMP KEY | COPY KEY made REPLACE ; DEL made"
    ) + """ | KEYS * | KEYS key:1* | SORT list | SORT list BY key:* GET # LIMIT 0 9 | SORT set ALPHA STORE made
        | SORT_RO zset ALPHA DESC | DEBUG OBJECT hash | DEBUG DIGEST-VALUE hash | DEBUG HTSTATS 0
        | DEBUG HTSTATS-KEY hash | DEBUG LISTPACK few""",
    "strings": """GET string | DIGEST string | GETRANGE string 0 -1 | BITCOUNT string | BITOP XOR made string string
        | BITOP NOT made string | MGET {members} | MSET {pairs}""",
    "lists": """LRANGE list 0 -1 | LINDEX list {n} | LSET list {n} 1 | LPOS list none | LREM list 0 1{i}
        | LINSERT list BEFORE none 1 | [RPUSH list {pairs}] ; LTRIM list 0 -{n} | LPOP list {n}
        | LMOVEM list list LEFT RIGHT COUNT {n} BULK""",
    "hashes": _for_each(
        "hash expiring",
        """HGETALL KEY | HKEYS KEY | HVALS KEY | HRANDFIELD KEY {n} | HSCAN KEY 0 COUNT {n} | HMGET KEY {members}
        | HDEL KEY {members} ; HSET KEY {pairs} | [HDEL KEY {members}] ; HSET KEY {pairs}""",
    ) + " | HEXPIRE expiring 90{i} FIELDS {n} {members} | HSETEX expiring EX 90{i} FIELDS {n} {pairs}",
    "sets": """SMEMBERS set | SRANDMEMBER set {n} | SPOP set {n} | SREM set {members} ; SADD set {members}
        | [SREM set {members}] ; SADD set {members} | SINTER set set2 | SINTERSTORE made set set2
        | SINTERCARD 2 set set2 | SUNION set set2 | SUNIONSTORE made set set2 | SDIFF set set2
        | SDIFFSTORE made set few | SUNIONCARD 2 set set2 | SDIFFCARD 2 set set2""",
    "sorted sets": """ZRANGE zset 0 -1 WITHSCORES | ZRANGESTORE made zset 0 -1 | ZRANDMEMBER zset {n}
        | ZPOPMIN zset {n} | ZREM zset {members} ; ZADD zset {scored} | [ZREM zset {members}] ; ZADD zset {scored}
        | ZREMRANGEBYRANK zset 9 {n} | ZUNION 2 zset zset2 | ZUNIONSTORE made 2 zset set WEIGHTS 2 3
        | ZINTER 2 zset zset2 AGGREGATE MAX | ZINTERSTORE made 2 zset zset2 | ZINTERCARD 2 zset zset2
        | ZDIFF 2 zset zset2 | ZDIFFSTORE made 2 zset few
        | GEOSEARCH geo FROMLONLAT 0 1 BYRADIUS 20000 km ASC COUNT 3""",
    "streams": """XRANGE stream - + | XPENDING stream g - + {n} | XPENDING consumers g | XINFO GROUPS groups
        | XINFO CONSUMERS consumers g | XINFO STREAM groups FULL | XINFO STREAM producers
        | XAUTOCLAIM stream g d{i} 0 0 COUNT {n} | XGROUP DELCONSUMER stream g d{i}
        | COPY stream made REPLACE ; XTRIM made MAXLEN 9 | COPY stream made REPLACE ; XTRIM made MAXLEN 9 DELREF""",
    "json": """JSON.GET array | JSON.GET array '$.all[?(@ > 9)]' | JSON.GET object $..none | JSON.OBJKEYS object
        | JSON.ARRINDEX array $.all -1 | JSON.ARRINSERT array $.all 0 1 | JSON.ARRPOP array $.all 0
        | JSON.ARRTRIM array $.all 1 -2 | JSON.NUMINCRBY object $.* 1 | JSON.DEBUG MEMORY object""",
    "time series": """TS.RANGE series - + | TS.RANGE series - + AGGREGATION twa,max 100 EMPTY | TS.INFO series DEBUG
        | TS.QUERYINDEX all=1 | TS.MGET FILTER all=1 | TS.MRANGE - + FILTER all=1 GROUPBY all REDUCE sum""",
    "sketches": "BF.SCANDUMP bloom 1 | CF.SCANDUMP cuckoo 1 | CF.COMPACT cuckoo | CMS.MERGE sketch 1 sketch",
    "vector sets": """VSIM vectors ELE m5 | VSIM vectors ELE m5 FILTER .n<0 | VSIM vectors ELE m5 COUNT {n} WITHATTRIBS
        | VRANGE vectors - + | VRANDMEMBER vectors {n} | DUMP vectors""",
    "search": """FT.SEARCH index all | FT.SEARCH index * SORTBY number
        | FT.CREATE other PREFIX 1 doc: SCHEMA word TEXT v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2
        ; [FT.HYBRID other SEARCH all VSIM @v $v PARAMS 2 v a] ; FT.DROPINDEX other
        | FT.AGGREGATE index * GROUPBY 1 @tag REDUCE COUNT 0 | FT.TAGVALS index tag
        | FT.CREATE other PREFIX 1 doc: SCHEMA tag TAG ; [FT.ALTER other SCHEMA ADD word TEXT] ; FT.DROPINDEX other
        | [FT.CREATE other PREFIX 1 doc: SCHEMA tag TAG] ; FT.DROPINDEX other
        | FT.CREATE other PREFIX 1 doc: SCHEMA tag TAG ; FT.DROPINDEX other""",
    "server": """DEBUG DIGEST | REDRAFT DIGEST | REDRAFT SLOT-KEYS 7 9 | DEBUG RELOAD | DEBUG LOADAOF
        | SELECT 1 ; MSET {pairs} ; FLUSHDB | FLUSHALL ; MSET {pairs} ; FLUSHALL""",
    "internal": "REDRAFT FETCH 0 hash zset groups | REDRAFT INDEX {indexes} ; REDRAFT DROP-INDEX other DD",
    "membership": "REDRAFT JOIN {joiner} ; REDRAFT PROMOTE 4 | REDRAFT JOIN {joiner} ; REDRAFT REPLACE 3 4",
    "exports": "SYNC | PSYNC ? -1 | REDRAFT EXPORT 1 | REDRAFT IMAGE 1",
}  # fmt: skip
"""O(N) or O(N log N)."""

WITHOUT_THE_VALUE = "exists", "type", "expire", "persist", "ttl", "del", "unlink", "scan", "randomkey", "setex", "mset"
"""Commands that must not read a cold value."""

QUADRATIC = {"strings": "LCS text1 text2 | LCS text1 text2 IDX"}
