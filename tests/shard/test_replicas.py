"""Replicas end with identical bytes, and replies match sequential execution.

The input is random batches of string, key and expiry commands, with reads, transactions, clock jumps in both directions
and a flush. Afterwards:

* a replica that only applied the log (`apply_logged`) has a byte-identical keyspace;
* so does one that starts from the image and the rest of the log;
* the leader's replies equal those of executing the commands one at a time.

Hypothesis prints a failing run and a reproduction blob.
"""

from __future__ import annotations

import random
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from oracle.commands import generic, key, strings, value, words
from oracle.drawing import long_lists
from redraft.commands.command import Command, Kind
from redraft.commands.context import Context
from redraft.commands.table import CommandTable
from redraft.datatypes.all import TABLE
from redraft.errors import CommandError
from redraft.ids import Index
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.record_writer import RecordWriter
from redraft.shard import entry
from redraft.shard.batch import Transaction
from redraft.shard.shard import FlushPoint, Outcome
from support.member import Member, state
from support.tries import tries

short_ms = st.sampled_from([b"1", b"50", b"120", b"1000"])
short_lived = st.one_of(
    words("SET", key, value, "PX", short_ms), words("PSETEX", key, short_ms, value), words("PEXPIRE", key, short_ms),
)  # fmt: skip
data_command = st.one_of(
    short_lived,
    st.one_of(strings),
    st.one_of(strings),
    st.one_of(generic),
    words("SCAN", st.just(b"0"), st.just(b"COUNT"), st.just(b"2")),
    words("REDRAFT", st.just(b"REAP"), st.sampled_from([b"1", b"100"])),
).map(lambda argv: argv if is_data(list(argv)) else IN_ITS_PLACE)
IN_ITS_PLACE = (b"EXISTS", b"none")
"""A substitute for commands that the dispatcher rejects; filtering them would discard whole examples."""


def is_data(argv: list[bytes]) -> bool:
    """Whether the command reaches a shard: it exists and has a valid arity."""
    try:
        command = TABLE.lookup_logged(argv)
    except CommandError:
        return False
    return command.kind is not Kind.SESSION and command.handler is not None


database = st.sampled_from([0] * 8 + [1, 2])
one = st.tuples(st.just("command"), database, data_command)
exec_ = st.tuples(st.just("exec"), database, st.lists(data_command, min_size=1, max_size=4))
run = st.tuples(st.just("run"), database, data_command, st.integers(1, 3))
time = st.tuples(st.just("time"), st.sampled_from([1, 49, 100, 1000, 1000, -500]))
tick = st.tuples(st.sampled_from(["propose", "persist", "settle", "settle", "settle keys", "flush", "flush"]))
step = st.one_of(one, one, one, exec_, run, time, tick, tick)
steps = long_lists(step, 15, 50)

examples = settings(
    max_examples=tries(20),
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much],
)


class Image(RecordWriter):
    """Collects the records of a flush."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}

    def put(self, key: bytes, value: bytes) -> None:
        self.records[key] = value

    def delete(self, key: bytes) -> None:
        self.records.pop(key, None)


class Sequence:
    """The reference model: sequential execution on a separate keyspace."""

    def __init__(self) -> None:
        self.context = Context(Keyspace())
        self.entry_ms = 0
        self.clock_ms = 0

    def begin(self, time_ms: int) -> None:
        """Set the entry timestamp for the following commands."""
        self.entry_ms = time_ms
        self.clock_ms = max(self.clock_ms, time_ms)

    def execute(self, number: int, command: Command, argv: list[bytes]) -> Any:
        """Return the command's reply or error."""
        self.context.begin(self.entry_ms, 0)
        if command.kind is Kind.DATA_READ:
            self.context.clock_ms = self.clock_ms
        self.context.select(number)
        assert command.handler is not None
        try:
            return command.handler(self.context, argv)
        except CommandError as error:
            return error


def comparable(reply: Any) -> Any:
    """Normalize a reply for comparison: errors by their text, cursors by whether the scan continues."""
    if isinstance(reply, CommandError):
        return "error", reply.text
    if isinstance(reply, list) and len(reply) == 2 and isinstance(reply[1], list):
        return reply[0] == b"0", reply[1]
    return [comparable(element) for element in reply] if isinstance(reply, list) else reply


class Driver:
    """A leader driven by generated steps, together with the reference model."""

    def __init__(self) -> None:
        self.member = Member(seed=7, max_uncommitted_bytes=150).lead()
        self.sequence = Sequence()
        self.image = Image()
        self.point: FlushPoint | None = None
        self.owners = 0

    def take(self, step: tuple[Any, ...]) -> None:
        """Run one step. The first flush step starts a flush, and later ones advance it."""
        member = self.member
        self.owners += 1
        match step:
            case ("command", number, argv):
                member.add(*argv, database=number, owner=self.owners % 3)
            case ("exec", number, argvs):
                member.add_exec(member.transaction(*argvs, database=number), database=number)
            case ("run", number, argv, count):
                command, words = member.lookup(argv)
                if command.kind is Kind.DATA_WRITE:
                    packed = entry.pack(tuple(words)) * count
                    argvs = [words.copy() for _ in range(count)]
                    member.shard.add_writes(self.owners % 3, command, argvs, number, packed)
            case ("time", ms):
                member.now_ms += ms
                member.shard.read_clock.set_clock(member.now_ms)
                self.sequence.clock_ms = max(self.sequence.entry_ms, member.now_ms)
            case ("propose",):
                self.check(member.propose())
            case ("persist",):
                self.check(member.persist())
            case ("settle keys",):
                member.keyspace.maintain_indexes(3)
            case ("flush",) if self.point is None:
                self.point = member.shard.begin_flush(self.image)
            case ("flush",) if member.shard.flush is not None:
                member.shard.flush.step(1)
            case _:
                self.check(member.settle())

    def check(self, outcomes: list[Outcome]) -> None:
        """Check that batch replies match the model's at the entries' timestamps."""
        for outcome in outcomes:
            batch, replies = outcome.batch, outcome.replies
            if batch.index is not None:
                (logged,) = self.member.log.entries(batch.index, Index(batch.index + 1), 0)
                self.sequence.begin(entry.header(logged.data).time_ms)
            for run, answers in zip(batch.items, replies, strict=True):
                assert sum(count for _, count in run.recipients) == len(answers)
                for argv, answer in zip(run.argvs, answers, strict=True):
                    if isinstance(run.command, Transaction):
                        expected = [self.sequence.execute(s.database, s.command, s.argv) for s in run.command.steps]
                    else:
                        expected = self.sequence.execute(run.database, run.command, argv)
                    assert comparable(answer) == comparable(expected), (run.database, argv)


@given(steps=steps)
@examples
def test_leader_follower_and_restart_end_with_the_same_bytes(steps: list[tuple[Any, ...]]) -> None:
    driver = Driver()
    for each in (*steps, ("settle",)):
        driver.take(each)
    leader = driver.member
    times = [entry.header(each.data).time_ms for each in leader.entries()]
    assert times == sorted(times), "time never goes back"
    expected = state(leader.keyspace)
    assert state(driver.sequence.context.keyspace) == expected

    follower = Member(leader.log, seed=99, max_committed_bytes_per_ready=50).lead()
    assert state(follower.keyspace) == expected
    assert follower.keyspace.changes() == leader.keyspace.changes() or driver.point is not None
    assert follower.shard.applied.time_ms == leader.shard.applied.time_ms

    if driver.point is not None:
        while leader.shard.flush is not None and not leader.shard.flush.step(100):
            pass
        image = Keyspace.load(driver.point.keyspace, sorted(driver.image.records.items()))
        restarted = Member(leader.log, seed=98, keyspace=image, applied=driver.point.applied).lead()
        assert state(restarted.keyspace) == expected


# Randomness.


def _draw(context: Context, argv: list[bytes]) -> bytes:
    value = b"%d" % context.random.getrandbits(64)
    context.db.put(argv[1], value)
    return value


def _look(context: Context, argv: list[bytes]) -> bytes:
    return b"%d" % context.random.getrandbits(64)


@pytest.fixture
def table() -> CommandTable:
    """The commands, with a write that draws a random number and a read that does."""
    table = CommandTable(TABLE)
    for name, handler, arity, flags in (("draw", _draw, 2, "write"), ("look", _look, 1, "readonly")):
        table.add(Command(name, handler, arity, frozenset({flags}), "test", "1.0.0", "Test"))
    return table


@pytest.mark.parametrize("seed", range(5))
def test_random_values_in_writes_are_the_same_on_every_replica(table: CommandTable, seed: int) -> None:
    rng = random.Random(seed)
    leader = Member(seed=seed, table=table).lead()
    drawn = []
    for number in range(60):
        if rng.random() < 0.5:
            leader.add("DRAW", f"k{number}")
        else:
            leader.add("LOOK")
        if rng.random() < 0.3:
            drawn += leader.replies()
    drawn += leader.replies()
    assert len(set(drawn)) == 60, "each draw is another number, over entries and reads alike"
    follower = Member(leader.log, seed=seed + 100, table=table).lead()
    assert state(follower.keyspace) == state(leader.keyspace)
