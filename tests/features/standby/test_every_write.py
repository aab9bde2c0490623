"""Every change that a write makes reaches a standby, whatever the write replies."""

from __future__ import annotations

import hashlib

import pytest

from redraft.keyspace.replication import Needs, Role
from redraft.rdb.contents import StreamContent
from support.effects import apply, comparable, contents_of, drain, record
from support.tries import tries
from support.world import World
from support.write_calls import documents, run_calls

MIN_STEPS, MAX_ROUNDS = 35, 30


def digests(world: World) -> dict[tuple[bytes, bytes], str]:
    """A checksum of each key, even an expired one. It omits encodings, consumers' times and the count of duplicates."""
    found = {}
    for key, (content, deadline_ms) in contents_of(world).items():
        value = comparable(content)
        if isinstance(content, StreamContent):
            value = value, [group.entries_read for group in content.groups]
        elif isinstance(value, set | dict):
            value = sorted(value.items() if isinstance(value, dict) else value)
        found[key] = hashlib.sha256(repr((value, deadline_ms)).encode()).hexdigest()
    return found


class Pair:
    """A source that expires only lazily, and a standby whose clock is past its short deadlines."""

    def __init__(self) -> None:
        self.source = World(active_expire="no", stream_node_max_entries=2)
        self._standby = World()
        assert not apply(self._standby, role=Role.STANDBY)
        self._standby.advance(500)
        self._recorded = record(self.source)

    def check(self, step: object) -> None:
        """Apply the source's new effects at the standby, and compare the two."""
        assert not any(effects.needs & Needs.FULL_COPY for effects in self._recorded), step
        if self._recorded:
            assert not apply(self._standby, drain(self._recorded)), step
        assert digests(self._standby) == digests(self.source), step


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("seed", range(tries(1)))
@pytest.mark.parametrize("name", documents())
def test_a_standby_has_the_same_digests_after_every_call(name, seed):
    pair, successes = Pair(), 0
    for steps, (call, reply) in enumerate(run_calls(pair.source, name, seed, rounds=MAX_ROUNDS)):
        pair.check((call, reply))
        is_named = b"|".join(call[: name.count("|") + 1]).lower() == name.encode()
        successes += is_named and not isinstance(reply, Exception)
        if successes and steps >= MIN_STEPS:
            return
    pytest.fail(f"no call of {name} has succeeded")


READ_BEYOND_THE_COUNTER = (
    "XADD s 1 f v; XADD s 2 f v; XADD s 3 f v; XADD s 4 f v; XGROUP CREATE s g 0; "
    "XREADGROUP GROUP g c COUNT 3 STREAMS s >; XTRIM s MAXLEN 2; XSETID s 4 ENTRIESADDED 2"
)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    "lines",
    [
        "BITFIELD new OVERFLOW FAIL SET u2 100 9",
        "SET short x; BITFIELD short OVERFLOW FAIL INCRBY u2 100 9",
        "XGROUP CREATE s g $ MKSTREAM; XREADGROUP GROUP g a STREAMS s >; XAUTOCLAIM s g b 0 0; XCLAIM s g c 0 1",
        "PFADD h a; PFCOUNT h",
        f"{READ_BEYOND_THE_COUNTER}; XREADGROUP GROUP g c STREAMS s >",
        f"{READ_BEYOND_THE_COUNTER}; XADD s 9 f v; XDEL s 9; XSETID s 4 ENTRIESADDED 2; XCLAIM s g c 0 1 LASTID 4",
    ],
)
def test_changes_that_no_reply_shows_reach_a_standby(lines):
    pair = Pair()
    client = pair.source.connect()
    for line in lines.split("; "):
        assert not isinstance(client(line), Exception)
        pair.check(line)
