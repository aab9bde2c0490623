"""Replies do not depend on whether a value was live, packed or cold, not even random and scan replies."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from oracle import conditional_commands, newer_stream_commands, option_commands
from oracle.drawing import long_lists
from oracle.families import FAMILIES, PLAIN
from redraft.commands.command import Kind
from redraft.commands.context import Context
from redraft.datatypes.all import TABLE
from redraft.errors import CommandError
from redraft.keyspace.cache.packing import pack
from redraft.keyspace.cache.replacement import unload
from redraft.keyspace.keyspace import Keyspace
from redraft.values.packed import canonical
from support.replicas import Changes, shown
from support.shell import NOW_MS, as_bytes
from support.tries import tries


class Replica:
    """A keyspace that puts all values into one state after every command."""

    def __init__(self, state: str) -> None:
        self._state, self._keyspace, self._image = state, Keyspace(), Changes()
        self._keyspace.cold_store.source = self._image.records.get
        self._context = Context(self._keyspace)

    def execute(self, argv: list[bytes], index: int) -> bytes | None:
        self._context.begin(NOW_MS + index, seed=index)
        self._context.select(0)
        try:
            command = TABLE.lookup(argv)
            handler = None if command.kind is Kind.SESSION else command.handler
            reply = shown(handler(self._context, argv)) if handler else None
        except CommandError as error:
            reply = shown(error)
        if self._state == "cold":
            assert self._keyspace.begin_flush(self._image).step(1 << 30)
            self._keyspace.on_flushed()
        if self._state != "live":
            for database in self._keyspace.parts():
                for key in list(database.keys_from(b"")):
                    (unload if self._state == "cold" else pack)(database, key)
        return reply

    def records(self) -> list[dict[bytes, bytes]]:
        self._keyspace.check()
        return [{key: canonical(each.record(key)) for key in each.keys_from(b"")} for each in self._keyspace.parts()]


def assert_same_replies(commands: Iterable[Sequence[bytes]]) -> list[bytes | None]:
    live, *others = map(Replica, ("live", "packed", "cold"))
    replies = []
    for index, words in enumerate(commands):
        argv = list(map(as_bytes, words))
        replies.append(live.execute(list(argv), index))
        assert [each.execute(list(argv), index) for each in others] == replies[-1:] * 2, argv
    assert [each.records() for each in others] == [live.records()] * 2
    return replies


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("family", [*FAMILIES, "plain"])
@given(data=st.data())
@settings(max_examples=tries(3), deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
def test_generated_commands_reply_alike(family: str, data: st.DataObject) -> None:
    assert_same_replies(data.draw(long_lists(FAMILIES.get(family, PLAIN), 30, 60)))


@given(commands=long_lists(conditional_commands.command | option_commands.command, 100, 150))
@settings(max_examples=tries(3))
def test_conditional_writes_and_newer_options_reply_alike(commands: list[Sequence[bytes]]) -> None:
    assert_same_replies(commands)


def test_newer_stream_state_survives_cold_storage() -> None:
    lines = [*newer_stream_commands.ALL_STATE, "XINFO STREAM s FULL", *newer_stream_commands.STATE_PROBES]
    replies = assert_same_replies(line.encode().split() for line in lines)
    assert not any(reply.startswith(b"-") for reply in replies)


SCRIPTS = {
    "ZADD k {1} m{0}": "ZREM k m2; ZRANDMEMBER k; ZRANDMEMBER k 2; ZRANDMEMBER k -9 WITHSCORES; ZSCAN k 0;"
    "ZSCAN k 999999999; ZUNIONSTORE u 3 k k k WEIGHTS 0.1 1e9 -1e9; ZRANDMEMBER u 4 WITHSCORES; ZPOPMIN k 9",
    "SADD k m{1}": "SPOP k; SRANDMEMBER k -9; SSCAN k 0; SPOP k 9; SSCAN k 999999999; SMEMBERS k; SUNION k k",
    "SADD k {1}": "SSCAN k 0; SADD k text; SREM k text; SSCAN k 0; SORT k BY nosort",
    "HSET k f{0} {1}": "HDEL k f2; HRANDFIELD k -9 WITHVALUES; HSCAN k 0; HGETALL k",
    "LPUSH k {1}": "LINSERT k AFTER 0 new; LPOP k 2; LRANGE k 0 -1",
    "XADD k 1-{0} f {1}": "XDEL k 1-2; XGROUP CREATE k z 0; XGROUP CREATE k a 0;"
    "XREADGROUP GROUP z y COUNT 3 STREAMS k >;"
    "XCLAIM k z b 0 1-1; XTRIM k MAXLEN ~ 5; XINFO GROUPS k; XINFO CONSUMERS k z; XINFO STREAM k FULL; XPENDING k z",
}


@pytest.mark.parametrize("members", [12, 135])
@pytest.mark.parametrize("add", SCRIPTS)
def test_order_dependent_commands_reply_alike(add: str, members: int) -> None:
    lines = [add.format(number, number * 37 % 139) for number in range(members)]
    lines += [*SCRIPTS[add].split(";"), "OBJECT ENCODING k", "DUMP k", "COPY k copy", "DUMP copy"]
    if members == 12 and not add.startswith("XADD"):  # other values report their actual allocation
        lines.append("MEMORY USAGE k")
    replies = assert_same_replies(line.encode().split() for line in lines)
    assert all(reply and not reply.startswith(b"-") for reply in replies)
