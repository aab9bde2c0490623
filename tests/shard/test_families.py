"""Replicas converge under batches, transactions and blocking commands of every data type.

A follower that replays the log, and a replica that restarts from a flushed image, end with the leader's records,
waiters and DUMP payloads.
"""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from oracle.drawing import long_lists
from oracle.families import FAMILIES, WAITS
from redraft.commands.command import Kind
from redraft.commands.dump_contents import content_of
from redraft.datatypes.all import TABLE
from redraft.errors import CommandError
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.record_writer import RecordWriter
from redraft.rdb import payload
from redraft.shard.shard import FlushPoint, Outcome
from support.databases import by_number
from support.member import Member, state
from support.tries import tries

IN_ITS_PLACE = (b"EXISTS", b"none")
"""A substitute for commands that the dispatcher rejects; filtering them would discard whole examples."""


def is_data(argv: tuple[bytes, ...]) -> bool:
    """Whether the command reaches a shard."""
    try:
        command = TABLE.lookup(list(argv))
    except CommandError:
        return False
    return command.kind is not Kind.SESSION and command.handler is not None


def data_commands(family: st.SearchStrategy[tuple[bytes, ...]]) -> st.SearchStrategy[tuple[bytes, ...]]:
    return family.map(lambda argv: argv if is_data(argv) else IN_ITS_PLACE)


def steps_of(family: st.SearchStrategy[tuple[bytes, ...]]) -> st.SearchStrategy[list[tuple[Any, ...]]]:
    command = data_commands(family)
    database = st.sampled_from([0] * 8 + [1])
    step = st.one_of(
        st.tuples(st.just("command"), database, command),
        st.tuples(st.just("command"), database, command),
        st.tuples(st.just("exec"), database, st.lists(command, min_size=1, max_size=4)),
        st.tuples(st.just("wait"), database, WAITS, st.integers(1, 9)),
        st.tuples(st.just("end"), st.integers(1, 9)),
        st.tuples(st.sampled_from(["settle", "settle", "flush", "flush", "flush"])),
    )
    return long_lists(step, 20, 60)


class Image(RecordWriter):
    """Collects the records of a flush."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}

    def put(self, key: bytes, value: bytes) -> None:
        self.records[key] = value

    def delete(self, key: bytes) -> None:
        self.records.pop(key, None)


class Driver:
    """A leader driven by generated steps."""

    def __init__(self) -> None:
        self.member = Member(seed=5, max_uncommitted_bytes=400).lead()
        self.image = Image()
        self.point: FlushPoint | None = None

    def take(self, step: tuple[Any, ...]) -> list[Outcome]:
        """Run one step. The first flush step starts a flush, and later ones advance it."""
        member = self.member
        member.now_ms += 7
        match step:
            case ("command", number, argv):
                member.add(*argv, database=number)
            case ("exec", number, argvs):
                member.add_exec(member.transaction(*argvs, database=number), database=number)
            case ("wait", number, argv, token):
                member.add("REDRAFT", "WAITER", str(token), database=number)
                member.add(*argv, database=number)
            case ("end", token):
                member.add("REDRAFT", "UNBLOCK", str(token), "TIMEOUT")
            case ("flush",) if self.point is None:
                self.point = member.shard.begin_flush(self.image)
            case ("flush",) if member.shard.flush is not None:
                member.shard.flush.step(1)
            case _:
                return list(member.settle())
        return []


def everything(keyspace: Keyspace) -> Any:
    """Return all stored records, DUMP payloads and waiters."""
    keyspace.check()
    dumps = [
        [
            payload.dump(content_of(value))
            for key in database.keys_from(b"")
            if (value := database.peek(key)) is not None
        ]
        for database in by_number(keyspace)
    ]
    return state(keyspace), dumps, keyspace.waiters.replicated()


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("family", FAMILIES)
@given(data=st.data())
@settings(
    max_examples=tries(6),
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much],
)
def test_leader_follower_and_restart_agree(family: str, data: st.DataObject) -> None:
    driver = Driver()
    for step in (*data.draw(steps_of(FAMILIES[family])), ("settle",)):
        driver.take(step)
    leader = driver.member
    expected = everything(leader.keyspace)
    follower = Member(leader.log, seed=99, max_committed_bytes_per_ready=50).lead()
    assert everything(follower.keyspace) == expected
    if driver.point is not None:
        while leader.shard.flush is not None and not leader.shard.flush.step(100):
            pass
        image = Keyspace.load(driver.point.keyspace, sorted(driver.image.records.items()))
        restarted = Member(leader.log, seed=98, keyspace=image, applied=driver.point.applied).lead()
        assert everything(restarted.keyspace) == expected
