"""Compares a keyspace that has a tiny value cache with one that never packs, flushes, speculates or reloads."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import Any

from sim.workloads.any_commands import is_allowed

from oracle.drawing import draw
from oracle.families import FAMILIES, PLAIN
from redraft.commands.command import Kind
from redraft.commands.context import Context
from redraft.errors import CommandError
from redraft.keyspace.cache.value_cache import NO_LIMIT, ValueCache
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.undo_log import KeyspaceUndoLog
from redraft.resp.encoder import encode
from redraft.shard.shard import AppliedPoint, FlushPoint
from redraft.values import codec
from support.memory_log import MemoryStorage
from support.shell import NOW_MS, TABLE, as_bytes
from support.world import DictStorage

BUDGETS = (1, 1, 300, 1500, 8000, NO_LIMIT)
LAYOUT_DEPENDENT = {"randomkey", "memory|usage"}
"""Commands whose replies depend on the history of the key indexes."""


def contents(keyspace: Keyspace) -> dict[tuple[int, bytes], bytes]:
    """Every key's value and deadline, read without touching the cache."""
    return {
        (number, key): codec.encode(*codec.decode(database.record(key)))
        for number, database in keyspace.databases.items()
        for key in database.keys_from(b"")
    }


class Model:
    """Applies random steps to a cached keyspace, and only their commands to a reference."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        families = list(FAMILIES.values())
        self.families = [PLAIN, families[seed % len(families)], self.random.choice(families)]
        self.reference, self.keyspace = Keyspace(), Keyspace()
        self.image, self.cache = DictStorage(MemoryStorage()), ValueCache()
        self.cache.add(self.keyspace, self.image, lambda: None)
        self.cache.set_limit(1)
        self.flush: Iterator[bool] = iter(())
        self.now_ms = NOW_MS

    def step(self) -> None:
        self.now_ms += self.random.choice((1, 1, 50))
        weights = {
            self.write_or_read: 100, self.advance_flush: 40, self.flush_all: 8, self.speculate: 8, self.cache.tick: 5,
            self.keyspace.memory_bytes: 5, self.resize: 3, self.reload: 1, self.check: 5,
        }  # fmt: skip
        self.random.choices(list(weights), list(weights.values()))[0]()
        self.keyspace.free_some(50)
        if self.random.random() < 0.7:
            self.cache.trim()

    def draw_command(self) -> tuple[int, list[bytes]]:
        random = self.random
        number = int(random.random() < 0.1)
        keys = list(self.reference.database(number).keys_from(b""))
        words: tuple[Any, ...] = ()
        if keys and random.random() < 0.25:
            key, other = random.choice(keys), random.choice(keys)
            weights = {
                ("PEXPIRE", key, random.choice((200, 10**6))): 8, ("PERSIST", key): 4, ("RENAME", key, other): 1,
                ("COPY", key, key + b"+"): 3, ("MOVE", key, 1 - number): 1, ("UNLINK", key): 1, ("DUMP", key): 3,
                ("OBJECT", "ENCODING", key): 2, ("SWAPDB", 0, 1): 1, ("FLUSHDB",): 0.4,
                ("RPUSH", "large", *range(100)): 1, ("LTRIM", "large", 0, 5): 0.5,
            }  # fmt: skip
            words = random.choices(list(weights), list(weights.values()))[0]
            return number, list(map(as_bytes, words))
        while not (words and is_allowed(words)):
            words = draw(random.choice(self.families), random)
        return number, list(map(as_bytes, words))

    def execute(self, keyspace: Keyspace, number: int, argv: list[bytes]) -> bytes | None:
        try:
            command = TABLE.lookup_logged(argv)
            if command.kind not in (Kind.DATA_READ, Kind.DATA_WRITE) or command.name in LAYOUT_DEPENDENT:
                return None
            context = Context(keyspace, writes=command.kind is Kind.DATA_WRITE)
            context.begin(self.now_ms, seed=self.now_ms)
            context.select(number)
            context.in_transaction = True
            return encode(command.handler(context, argv), 3)
        except CommandError as error:
            return encode(error, 3)

    def write_or_read(self) -> None:
        command = self.draw_command()
        assert self.execute(self.keyspace, *command) == self.execute(self.reference, *command), command
        self.cache.on_applied(self.keyspace, self.random.randrange(2))

    def speculate(self) -> None:
        undo_log = KeyspaceUndoLog(self.keyspace)
        for _ in range(self.random.randint(1, 10)):
            self.execute(self.keyspace, *self.draw_command())
            self.cache.trim()
        undo_log.undo()
        self.check()

    def flush_steps(self) -> Iterator[bool]:
        """Flush, sometimes into a new image or converting it to slot-prefixed keys."""
        keyspace, writer = self.keyspace, self.image.writer()
        if self.random.random() < 0.15:
            keyspace.rewrite_all()
            writer = self.image.new_image()
        if self.random.random() < 0.05:
            keyspace.enable_slot_prefixes(is_empty=False)
        expected, point = contents(self.reference), FlushPoint(AppliedPoint(), keyspace.meta())
        flush = keyspace.begin_flush(writer)
        yield True
        while not flush.step(self.random.choice((1, 300, 3000))):
            yield True
        yield True
        writer.finish(point)
        assert contents(self.load_image()) == expected
        yield True  # the event loop learns later that the image has changed
        keyspace.on_flushed()

    def load_image(self) -> Keyspace:
        keyspace = self.image.load()[0]
        ValueCache().add(keyspace, self.image, lambda: None)
        return keyspace

    def advance_flush(self) -> None:
        if not next(self.flush, False):
            self.flush = self.flush_steps()

    def flush_all(self) -> None:
        list(self.flush)
        list(self.flush_steps())

    def resize(self) -> None:
        self.cache.set_limit(self.random.choice(BUDGETS))

    def reload(self) -> None:
        self.flush_all()
        old, self.keyspace = self.keyspace, self.image.load(cache_bytes=self.random.choice(BUDGETS))[0]
        self.cache.replace(old, self.keyspace)
        self.keyspace.inherit(old)

    def check(self) -> None:
        self.keyspace.check()
        assert contents(self.keyspace) == contents(self.reference)
