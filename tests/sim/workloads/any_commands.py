"""Generates every command in the table, mostly with the strategies of tests/oracle.

Sharing their keys, values and options makes commands collide and hit wrong types. Excluded are commands that close or
mute a connection, must be undone by another client (SHUTDOWN, CLIENT PAUSE, MONITOR), use hundreds of megabytes, or
touch the checked keys in databases 0 and 1. Databases from `FIRST_FREE` on may be flushed and swapped.
`sim.workloads.operators` sends many of the excluded commands.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from hypothesis import strategies as st

from oracle import (
    bit_commands,
    blocking_commands,
    commands,
    conditional_commands,
    geo_commands,
    hash_commands,
    hash_expiry_commands,
    hyperloglog_commands,
    list_commands,
    newer_stream_commands,
    node_commands,
    option_commands,
    probabilistic_commands,
    redis_8_10_commands,
    set_commands,
    sort_commands,
    sorted_set_commands,
    stream_commands,
    timeseries_commands,
    vector_set_commands,
)
from oracle.commands import Command, weighted, words
from oracle.drawing import draw
from redraft.rdb import payload
from redraft.rdb.contents import HashContent, ListContent, SortedSetContent, StreamContent, StreamGroup, StringContent
from sim.runs.profiles import parameter

FIRST_FREE = 2
DATABASES = 4
"""The minimum number of databases on any node."""
LONGEST_BYTES = 600
"""Limit on the total size of a command's arguments."""
MAX_WORDS = 40
GREATEST_OFFSET = 100_000
"""Maximum offset, in bits or bytes. A larger one would create a large value."""

key = commands.key
_PAYLOADS = [
    payload.dump(each) for each in (StringContent(b"12"), ListContent([b"a"]), SortedSetContent([(1.5, b"a")]))
]
others: st.SearchStrategy[Command] = st.one_of(
    words("DUMP", key), words("RANDOMKEY"), words("INFO"), words("TIME"), words("ROLE"), words("LOLWUT"),
    words("RESTORE", key, st.just(b"0"), st.sampled_from(_PAYLOADS)), words("LASTSAVE"), words("ASKING"),
    words("RESTORE", key, st.sampled_from([b"100", b"100000"]), st.sampled_from(_PAYLOADS), "REPLACE"),
    words("WAIT", st.sampled_from([b"0", b"1", b"2"]), st.sampled_from([b"10", b"200"])), words("BGSAVE"),
    words("CLUSTER", "INFO"), words("CLUSTER", "SLOTS"), words("CLUSTER", "NODES"), words("CLUSTER", "SHARDS"),
    words("CLUSTER", "KEYSLOT", key), words("CLUSTER", "COUNTKEYSINSLOT", st.just(b"1")), words("COMMAND"),
    words("MODULE", "LIST"), words("BGREWRITEAOF"), words("WAITAOF", st.just(b"0"), st.just(b"0"), st.just(b"10")),
    words("CLIENT", "LIST"), words("CLIENT", "KILL", "ID", st.just(b"0")), words("CONFIG", "GET", st.just(b"*")),
    words("REDRAFT", "OVERVIEW"),
    words("REDRAFT", "MEMBERS"), words("REDRAFT", "STATUS"), words("OBJECT", "HELP"), words("MEMORY", "STATS"),
    words("REDRAFT", "REAP", st.sampled_from([b"1", b"100", b"x"])), words("REDRAFT", "UNBLOCK", st.just(b"1")),
    words("REDRAFT", "DATABASES", st.sampled_from([b"1", b"5", b"x"])), words("REDRAFT", "WAITER", st.just(b"1")),
    words("REDRAFT", "THRESHOLDS", *[st.just(b"1")] * 8),
    words("PUBLISH", key, key), words("SPUBLISH", key, key), words("PUBSUB", "CHANNELS"), words("PUBSUB", "NUMPAT"),
    words("UNSUBSCRIBE", key), words("PUNSUBSCRIBE", key), words("SUNSUBSCRIBE", key),
)  # fmt: skip
"""Includes internal log commands, which clients may not send."""
FAMILIES = (
    commands.command, commands.command, list_commands.command, hash_commands.command, set_commands.command,
    sorted_set_commands.command, stream_commands.command, geo_commands.command, bit_commands.command,
    hyperloglog_commands.command, sort_commands.command, node_commands.command, others,
    blocking_commands.feeds, blocking_commands.feeds, blocking_commands.changes,
    redis_8_10_commands.command | redis_8_10_commands.cluster_scan,
)  # fmt: skip
_stream, _group, _name = st.just(b"timed"), st.just(b"g"), st.sampled_from([b"a", b"b"])
_short_ms = st.sampled_from([b"5", b"300", b"2000"])
_timed_streams = st.one_of(
    words("XGROUP", "CREATE", _stream, _group, "0", "MKSTREAM"), words("XCFGSET", _stream, "IDMP-DURATION", "1"),
    words("XADD", _stream, "IDMP", _name, _name, "DELREF", "MAXLEN", "5", "*", _name, _name),
    words("XADD", _stream, "IDMPAUTO", _name, "*", _name, _name), words("XINFO", "STREAM", _stream, "FULL"),
    words("XREADGROUP", "GROUP", _group, _name, "CLAIM", _short_ms, "BLOCK", "400", "STREAMS", _stream, ">"),
)  # fmt: skip
"""Calls whose results depend on the time, which the differential tests avoid."""
_timed_strings = st.one_of(
    words("MSETEX", "2", key, "1", key, "2", "PX", _short_ms), words("INCREX", key, "PX", _short_ms, "ENX"),
    words("SET", key, "1", "IFNE", "2", "PX", _short_ms), words("DELEX", key, "IFEQ", "1"),
)  # fmt: skip
_newer_node_commands = st.one_of(
    words("SCRIPT", "SHOW", "0" * 40), words("EVAL", st.just(b"return server.call('INCREX', KEYS[1])"), "1", key),
    words("CLIENT", "KILL", "MAXAGE", "99999999"), words("CLIENT", "LIST", "NOT-DB", "3"),
    words("HOTKEYS", "START", "METRICS", "1", "NET"), words("HOTKEYS", st.sampled_from([b"GET", b"STOP", b"RESET"])),
    words("COMMANDLOG", "LEN", "SLOW"),
)  # fmt: skip
_NEWER_CONTENTS = (
    HashContent([b"a", b"b", b"c"], [b"1"] * 3, deadlines=[0, 1, 1 << 45]), HashContent([b"a"], [b"1"], deadlines=[1]),
    StreamContent([], 9, 0, 0, [StreamGroup(b"g", 9, 0, {b"a": 7}, [], activity={b"a": (8, -1)})]),
    StreamContent([], 9, 0, 0, [StreamGroup(b"g", 9, 0, {}, [], released={5: 1, 3: 2})]),
)  # fmt: skip
_imports = st.one_of(
    words("RESTORE", key, "0", st.sampled_from([payload.dump(each) for each in _NEWER_CONTENTS]), "REPLACE"),
    words("HPEXPIREAT", key, str(7 << 48), "IMPORTED", "LT", "FIELDS", "1", _name),
)
REDIS_8_FAMILIES = (
    _imports,
    hash_expiry_commands.command, hash_expiry_commands.valkey_command, hash_expiry_commands.relative(2, 50, 1000, 5000),
    conditional_commands.command, option_commands.command, newer_stream_commands.command,
    _timed_streams, _timed_strings, _newer_node_commands,
    probabilistic_commands.command,
    timeseries_commands.command, timeseries_commands.with_current_time,
    timeseries_commands.with_long_buckets,
    weighted(6, vector_set_commands.command, vector_set_commands.own_command),
)  # fmt: skip
"""The commands and options of feature level 22 and later."""
_NEVER = (
    b"DEBUG", b"SHUTDOWN", b"QUIT", b"MONITOR", b"FLUSHALL", b"AUTH", b"SAVE", b"SETNEWER",
)  # fmt: skip
_NEVER_OF_CLIENT = (b"PAUSE", b"REPLY", b"TRACKING")
_WITH_OFFSETS = (b"SETBIT", b"SETRANGE", b"BITFIELD")
_TIMEOUTS = (b"0.02", b"0.3", b"1")


def any_command(random: Random, families: Sequence[st.SearchStrategy[Command]] = FAMILIES) -> Command:
    """Return a random command."""
    while True:
        found: Command = draw(random.choice(families), random)
        if found and is_allowed(found):
            # Some strategies generate arguments that are not bytes.
            return _in_free_databases(tuple(map(as_bytes, found)), random)


def draws_redis_8() -> bool:
    """Whether a run includes the commands of feature level 22."""
    return parameter("redis_8", True)


def any_wait(random: Random) -> Command:
    """Return a random blocking command with a short timeout."""
    timeout = random.choice(_TIMEOUTS)
    found: Command
    if random.random() < 0.15:
        found = draw(redis_8_10_commands.waits(timeout, b"300"), random)
        return found
    found = draw(blocking_commands.waits, random)
    name = found[0].upper()
    if name == b"BLMPOP" or name == b"BZMPOP":
        return (found[0], timeout, *found[2:])
    if name.startswith(b"X"):
        return tuple(b"300" if word == b"0" and found[at - 1].upper() == b"BLOCK" else word
                     for at, word in enumerate(found))  # fmt: skip
    return (*found[:-1], timeout)


def as_bytes(word: bytes | str) -> bytes:
    """Encode an argument."""
    return word if isinstance(word, bytes) else word.encode()


def is_allowed(argv: Command) -> bool:
    """Whether a command is cheap and does not disrupt other clients."""
    name = argv[0].upper()
    if name in _NEVER or len(argv) > MAX_WORDS or sum(map(len, argv)) > LONGEST_BYTES:
        return False
    if name == b"CLIENT" and len(argv) > 1 and argv[1].upper() in _NEVER_OF_CLIENT:
        return False
    if name == b"CONFIG" and len(argv) > 2 and argv[1].upper() == b"SET":
        return False
    if name in _WITH_OFFSETS:
        return all(not word.lstrip(b"#").isdigit() or int(word.lstrip(b"#")) <= GREATEST_OFFSET for word in argv[2:])
    return True


def _in_free_databases(argv: Command, random: Random) -> Command:
    """Adjust the command so that it avoids the databases with checked histories."""
    name = argv[0].upper()
    if name == b"SWAPDB":
        return (argv[0], *[b"%d" % random.randrange(FIRST_FREE, DATABASES) for _ in range(2)])
    if name == b"FLUSHDB":
        return (b"DBSIZE",)
    return argv
