"""Random server and connection commands, as used by test suites and client libraries.

Only commands and arguments with the same meaning on both servers are included. Lua, ACL users, tracking, DEBUG
internals and host information are excluded. Each sequence restores the settings that it changes.
"""

from __future__ import annotations

from hypothesis import strategies as st

from oracle.commands import Command, cased, extended, words
from oracle.drawing import long_lists

KEYS = [b"text", b"number", b"hash", b"list", b"set", b"none", b"\x00\xff"]
WORDS = [b"", b"x", b"0", b"-1", b"99999999999999999999", b"a b", b"\x00\xff", b"default", b"x" * 200, b"a\x00b"]
SETTINGS = {
    b"hz": [b"10", b"50", b"x", b""],
    b"maxclients": [b"10000", b"1000", b"0", b"-1", b"x"],
    b"timeout": [b"0", b"100", b"-1", b"1.5"],
    b"slowlog-max-len": [b"128", b"5", b"x"],
    b"latency-monitor-threshold": [b"0", b"10000", b"-1"],
    b"maxmemory-policy": [b"noeviction", b"allkeys-lfu", b"volatile-lru", b"VOLATILE-TTL", b"lfu"],
    b"hash-max-listpack-entries": [b"512", b"0", b"-1", b"9223372036854775808"],
    b"list-max-listpack-size": [b"-2", b"10", b"-6", b"99999999999"],
    b"lfu-log-factor": [b"10", b"-1"],
}
"""The first value of each is the default."""
OTHERS = {b"hash-max-ziplist-entries": [b"100"], b"databases": [b"16"], b"nosuch": [b"1"], b"": [b""]}
PATTERNS = [
    b"hz", b"HZ", b"maxmemory-policy", b"hash-max-*", b"hash-max-listpack-entries", b"slowlog-max-le?", b"nosuch",
    b"tim[aeiou]out", b"", b"latency-monitor-[a-z]*", b"lfu-log-factor",
]  # fmt: skip

AS_THEY_WERE: Command = (b"CONFIG", b"SET", *(word for name, row in SETTINGS.items() for word in (name, row[0])))
NO_LIBRARIES: Command = (b"FUNCTION", b"FLUSH")


def call(line: str, *rest: st.SearchStrategy[bytes]) -> st.SearchStrategy[Command]:
    """A command that begins with the words of `line`."""
    return words(*line.split(), *rest)


key = st.sampled_from(KEYS)
word = st.sampled_from(WORDS)
mode = cased("SYNC") | cased("ASYNC") | word
switch = cased("ON") | cased("OFF") | word
setting = st.sampled_from(sorted((SETTINGS | OTHERS).items())).flatmap(
    lambda row: st.tuples(st.sampled_from([row[0], row[0].upper()]), st.sampled_from(row[1]))
)
pattern = st.tuples(st.sampled_from(PATTERNS))

functions = [
    call("FUNCTION FLUSH"), call("FUNCTION FLUSH", mode), call("FUNCTION FLUSH", mode, word), call("FUNCTION STATS"),
    extended(call("FUNCTION LIST"), call("WITHCODE") | call("LIBRARYNAME", word) | call("LIBRARYNAME") | call("x")),
    call("FUNCTION STATS", word), call("FUNCTION DUMP"), call("FUNCTION KILL"), call("FUNCTION DELETE", word),
    call("FUNCTION DELETE"), call("FUNCTION"), call("FUNCTION", word),
]  # fmt: skip
scripts = [
    call("SCRIPT FLUSH"), call("SCRIPT FLUSH", mode), call("SCRIPT FLUSH", mode, word), call("SCRIPT KILL"),
    extended(call("SCRIPT EXISTS"), st.tuples(word)), call("SCRIPT"), call("SCRIPT", word),
]  # fmt: skip
users = [
    call("ACL WHOAMI"), call("ACL WHOAMI", word), call("ACL USERS"), call("ACL LIST"), call("ACL CAT"),
    call("ACL CAT", st.sampled_from([b"nothing", b"", b"@read", b"x\x00y"])), call("ACL CAT", word, word),
    call("ACL GETUSER", word), call("ACL GETUSER", st.just(b"default")), call("ACL GETUSER"), call("ACL"),
    call("ACL", word),
]  # fmt: skip
tracking_option = st.one_of(
    call("BCAST"), call("OPTIN"), call("OPTOUT"), call("NOLOOP"), call("PREFIX"), call("PREFIX", word), call("what"),
    call("REDIRECT"), call("REDIRECT", st.sampled_from([b"999999999", b"x", b"-1"])),
)  # fmt: skip
clients = [
    call("CLIENT CACHING", word), call("CLIENT CACHING"), call("CLIENT GETREDIR"), call("CLIENT TRACKINGINFO"),
    extended(call("CLIENT TRACKING", cased("OFF") | word), tracking_option), call("CLIENT TRACKING"),
    call("CLIENT TRACKING ON OPTIN OPTOUT"), call("CLIENT TRACKING ON BCAST OPTOUT"), call("CLIENT GETNAME"),
    call("CLIENT TRACKING ON PREFIX", word), call("CLIENT NO-EVICT", switch), call("CLIENT SETNAME", word),
    call("CLIENT UNBLOCK", word), call("CLIENT PAUSE", word, word), call("CLIENT", word), call("CLIENT UNPAUSE"),
    call("CLIENT REPLY", word),
]  # fmt: skip
observation = [
    call("LATENCY RESET"), extended(call("LATENCY RESET"), st.tuples(word)), call("LATENCY LATEST"),
    call("LATENCY", word), call("LATENCY HISTORY", word), call("LATENCY HISTORY"), call("LATENCY LATEST", word),
    call("SLOWLOG RESET"), call("SLOWLOG GET", word), call("SLOWLOG GET", word, word), call("SLOWLOG LEN", word),
]  # fmt: skip
configuration = [
    extended(call("CONFIG GET"), pattern), extended(call("CONFIG GET"), pattern), extended(call("CONFIG SET"), setting),
    extended(call("CONFIG SET"), setting), extended(call("CONFIG SET", word), setting), call("CONFIG RESETSTAT"),
    call("CONFIG"), call("CONFIG", word),
]  # fmt: skip
objects = [
    call("OBJECT FREQ", key), call("OBJECT IDLETIME", key), call("OBJECT REFCOUNT", key), call("OBJECT ENCODING", key),
    call("OBJECT FREQ"), call("OBJECT", word, key), call("MEMORY USAGE"), call("MEMORY USAGE", st.just(b"none")),
    call("MEMORY", word), call("SET", st.just(b"text"), word), call("SET", st.just(b"number"), st.just(b"7")),
    call("DEL", key), call("HSET", st.just(b"hash"), word, word), call("SADD", st.just(b"set"), word),
    call("RPUSH", st.just(b"list"), word),
]  # fmt: skip
debug = [
    call("DEBUG CHANGE-REPL-ID"), call("DEBUG REPLYBUFFER RESIZING 1"), call("DEBUG REPLYBUFFER what", word),
    call("DEBUG QUICKLIST-PACKED-THRESHOLD", st.sampled_from([b"0", b"1gb", b"5gb", b"x"])),
    call("DEBUG LISTPACK", key), call("DEBUG REPLYBUFFER PEAK-RESET-TIME reset"), call("DEBUG ERROR", word),
    call("DEBUG SET-ACTIVE-EXPIRE 1"), call("DEBUG HTSTATS", st.sampled_from([b"16", b"-1", b"x"])),
]  # fmt: skip
table = [
    call("COMMAND COUNT", word), call("COMMAND GETKEYS GET", word), call("COMMAND GETKEYS MSET", word, word),
    call("COMMAND GETKEYSANDFLAGS SET", word, word), call("COMMAND INFO", st.sampled_from([b"nosuch", b"get"])),
    call("COMMAND", word), call("COMMAND LIST FILTERBY", word, word), call("COMMAND DOCS nosuch"),
    call("COMMAND LIST FILTERBY PATTERN", st.sampled_from([b"nosuch*", b"config|s*", b"GETR*"])),
]  # fmt: skip
connections = [
    call("MULTI"), call("EXEC"), call("EXEC"), call("DISCARD"), call("PING", word), call("ECHO", word), call("RESET"),
    call("HELLO", st.sampled_from([b"2", b"3", b"4", b"x"])),
]  # fmt: skip

command: st.SearchStrategy[Command] = st.one_of(
    *map(
        st.one_of, (functions, scripts, users, clients, observation, configuration, objects, debug, table, connections)
    )
)


def sequence(most: int) -> st.SearchStrategy[list[Command]]:
    """Generate between `most` / 2 and `most` commands, plus four fixed ones."""
    drawn = long_lists(command, most // 2, most)
    return drawn.map(lambda commands: [AS_THEY_WERE, NO_LIBRARIES, *commands, (b"RESET",), AS_THEY_WERE])
