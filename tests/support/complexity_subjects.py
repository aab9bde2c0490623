"""The nodes on which the rows of `support.complexity_rows` run, and the counting of their costs."""

from __future__ import annotations

import hashlib
import shlex
import sys
import tracemalloc
from collections.abc import Callable
from contextlib import closing
from copy import deepcopy
from functools import lru_cache
from itertools import islice
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest import mock

import hiredis
import trio
from msgspec import msgpack
from storage.conftest import ShardNode
from trio.testing import MockClock

from oracle.vector_set_commands import LOADED
from redraft.assembly.commands import TABLE
from redraft.cluster.invitation import new_cluster_id
from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.staged_values import Cursor
from redraft.datatypes.timeseries.commands.shard_reads import Request as SeriesRequest
from redraft.features.search.engine.messages import Count, Search
from redraft.features.standby.stream.messages import Describe
from redraft.keyspace import replication
from redraft.keyspace.bulk import Bulk
from redraft.keyspace.cache.replacement import unload
from redraft.keyspace.cache.value_cache import NO_LIMIT
from redraft.keyspace.keyspace import KeyIndexState
from redraft.keyspace.transactions import TransactionHeader
from redraft.keyspace.usage import UsageHistory
from redraft.levels import NEWEST
from redraft.node.peers.dialer import OutboundHandshake
from redraft.node.scripts.busy_script import names_function
from redraft.node.transport.handshake import NONCE_BYTES, join_proof
from redraft.node.transport.login import login_proof
from redraft.server.transfer.rdb_sync import CheckpointExporter
from redraft.shard.interceptors import pack_calls
from redraft.sharding.transactions.multikey.shard_reads import Inputs
from redraft.values import codec
from redraft.values.btree.paged import Paged
from support.complexity_rows import (
    INDEX,
    LIBRARY,
    REFUSED,
    SCRIPT,
    data,
)
from support.fleet import RAFT_TICK_MS, Fleet
from support.processes import ReplyError, as_bytes
from support.shards import ShardedWorld, know_each_other, no_move_begins
from support.spilling import pass_time
from support.work import SOURCE
from support.world import Client, DictStorage, World

SIZES = 400, 4000
SETTINGS = {"page_size": 1024, "stream_node_max_entries": 5}
LARGE_KEYS = (
    "string", "list", "hash", "expiring", "set", "zset", "geo", "stream", "groups", "consumers", "producers", "bloom",
    "cuckoo", "sketch", "top", "series", "vectors",
)  # fmt: skip
IN_SCRIPT = b"return redis.call(unpack(ARGV))"


class Cost(NamedTuple):
    lines: int
    peak_bytes: int
    page_reads: int
    value_reads: int = 0
    """Of cold values without pages."""


class Row(NamedTuple):
    calls: list[str]
    measured: int
    factor: float
    """How much the cost may grow."""
    is_in_script: bool = False

    @property
    def command(self) -> Command:
        name, *others = self.calls[self.measured].lower().encode().split()
        found = TABLE.find(b"|".join([name, *others[:1]])) or TABLE.find(name)
        assert found is not None, name
        return found


class UncheckedWorld(World):
    def _check(self) -> None:
        """The invariants visit every member."""


class UncheckedShards(UncheckedWorld, ShardedWorld):
    copies = 3


def started(*, has_pages: bool, like: World | None = None) -> Fleet:
    """A cluster of one node at the newest feature level, which has the disk of another if one is given."""
    fleet = Fleet(1, world=UncheckedWorld, **SETTINGS, paged_value_size=2000 if has_pages else 1 << 30)
    if like is not None:
        world = fleet[1]
        world.log, world.config_log = deepcopy((like.log, like.config_log))
        world.image = DictStorage(world.log)
        world.image.records, world.image.point = dict(like.image.records), like.image.point
        fleet.start(1)
    know_each_other(fleet)
    fleet[1].node.memory.value_cache.begin_converting()
    return fleet


@lru_cache(len(SIZES))
def filled(size: int, *, has_pages: bool) -> World:
    world = (fleet := started(has_pages=has_pages))[1]
    client = world.connect()
    client.send(b"".join(hiredis.pack_command(tuple(map(as_bytes, each))) for each in data(size)))
    world.finish()
    assert not [each for each in client.replies() if isinstance(each, ReplyError)]
    for _ in range(2):
        fleet.pass_time(500)
        client.ask("SAVE")
        world.finish()
    return world


class Subject:
    """Runs rows on data of one size."""

    def __init__(self, state: str, size: int, family: str, directory: Path) -> None:
        self.state, self.size, self.family, self.directory = state, size, family, directory
        self.words: dict[str, Any] = {}
        """The arguments that a word stands for, or a function that returns them."""
        self.runs, self.raw = 0, b""
        directory.mkdir()
        self.start()

    def start(self) -> None:
        """Set up what all rows share."""

    def call(self, argv: list[bytes]) -> bytes:
        """Return the encoded reply as soon as there is one."""
        raise NotImplementedError

    def settle(self) -> None:
        """Do the work that follows a reply."""

    def reply(self) -> Any:
        """That of the previous call."""
        reader = hiredis.Reader()
        reader.feed(self.raw)
        return reader.gets()

    def run(self, row: Row, number: int) -> Cost:
        """Run a row, and return the cost of its measured call."""
        self.runs += 1
        numbers = {"i": number, "j": number + 20, "k": number + 40, "n": self.size // 10, "run": self.runs}
        for at, call in enumerate(row.calls):
            found = [self.words.get(word) or [word.format(**numbers)] for word in shlex.split(call)]
            argv = [as_bytes(each) for words in found for each in (words() if callable(words) else words)]
            if at == row.measured:
                cost = self.measure(row, [b"EVAL", IN_SCRIPT, b"0", *argv] if row.is_in_script else argv)
            else:
                self.raw = self.call(argv)
            self.settle()
            if self.family == "refused":
                assert any(error.encode() in self.raw for error in REFUSED if call in REFUSED[error]), (call, self.raw)
            else:
                assert not self.raw.startswith(b"-"), (call, self.raw[:200])
        return cost

    def measure(self, row: Row, argv: list[bytes]) -> Cost:
        lines, before = 0, sys.gettrace()

        def count(*_):
            nonlocal lines
            lines += 1
            return count

        if row.factor < 2 and self.state != "unloaded":  # repeated copies would not raise the peak of a larger call
            tracemalloc.start()
        sys.settrace(lambda frame, *_: count if frame.f_code.co_filename.startswith(SOURCE) else None)
        try:
            self.raw = self.call(argv)
        finally:
            sys.settrace(before)
            peak_bytes = tracemalloc.get_traced_memory()[1]
            tracemalloc.stop()
        return Cost(lines, peak_bytes, 0)


def first_reply(client: Client, argv: list[bytes], step: Callable[[], object]) -> bytes:
    """Send a command, and repeat a step until the reply begins. It is not parsed, which would count as allocations."""
    client.raw, client.feed = b"", lambda reply: setattr(client, "raw", client.raw or reply)
    client.send(hiredis.pack_command(tuple(argv)))
    for _ in range(1000):
        step()
        if client.raw or argv == [b"SHUTDOWN"]:
            return client.raw
    raise AssertionError(f"no reply to {argv[:3]}")


class SingleNode(Subject):
    """Has all of `data`. Each run has a new connection."""

    def start(self) -> None:
        has_pages = self.state in ("paged", "cold")
        self.world = started(has_pages=has_pages, like=filled(self.size, has_pages=has_pages))[1]
        node, client = self.world.node, self.world.connect()
        self.keyspace, self.pages = node.shards[0].shard.keyspace, node.memory.value_cache.pages
        if self.state == "indexed":
            cache = node.memory.value_cache
            cache.keys.large_bytes = cache.keys.counted_bytes = 0
            cache.keys.measure(self.keyspace.database(0))
            pass_time(self.world, 3000)
            assert self.keyspace.key_index_state is KeyIndexState.COMPLETE
        values = [self.keyspace.database(0).stored(key.encode()) for key in LARGE_KEYS]
        assert {isinstance(each, Paged) for each in values} == {has_pages}
        for tree in [tree for each in values if self.state == "paged" for tree in each.trees()]:
            tree.copy()
        if self.family in ("search", "internal"):
            client(INDEX)
        node.settings.config_file, node.settings.acl_path = str(self.directory / "conf"), str(self.directory / "acl")
        node.stats.recorder.latency.add("command", 1000, 5)
        some = [f"m{each}" for each in range(0, self.size, 10)]
        self.words = {
            "{members}": some, "{pairs}": [word for each in some for word in (each, 1)],
            "{scored}": [word for each in some for word in (1, each)], "{library}": [LIBRARY], "{script}": [SCRIPT],
            "{sha}": [hashlib.sha1(SCRIPT.encode()).hexdigest()], "{dump}": [client("DUMP few")],
            "{functions}": [client("FUNCTION DUMP")], "{id}": [client("CLUSTER MYID")], "{level}": [NEWEST],
            "{cursor}": lambda: self.reply()[1:], "{index}": lambda: [node.shards[0].shard.applied.index],
            "{login}": lambda: [login_proof(node.user_service.logins.key(), self.reply())],
            "{describe}": [replication.encode(Describe())], "{vectors}": [LOADED],
        }  # fmt: skip
        self.saver = client

    def run(self, row: Row, number: int) -> Cost:
        self.client = self.world.connect()
        cost = super().run(row, number)
        self.client.hang_up()
        return cost

    def _step(self) -> None:
        self.world.run_jobs()
        self.world.clock.ns += 0 if self.client.raw or self.world.wants_tick() or self.world.jobs else 1_000_000

    def call(self, argv: list[bytes]) -> bytes:
        return first_reply(self.client, argv, self._step)

    def settle(self) -> None:
        self.world.finish()

    def flush(self) -> None:
        if any(each.has_unflushed_changes() for each in self.keyspace.databases.values()):
            first_reply(self.saver, [b"SAVE"], self._step)

    def measure(self, row: Row, argv: list[bytes]) -> Cost:
        if self.state in ("cold", "unloaded") and argv != [b"SAVE"]:
            self.flush()
            self.pages.unload(NO_LIMIT)
        database, cold_store = self.keyspace.database(0), self.keyspace.cold_store
        if self.state == "unloaded":
            for key in filter(database.is_flushed, list(database.keys_from(b""))):
                unload(database, key)
            assert database.footprint.cold_values == database.size
            database.cache.cold_databases.add(database)
        reads, keys, source = self.pages.reads, [], cold_store.source
        cold_store.source = lambda key: keys.append(key) or source(key)
        cost = super().measure(row, argv)
        cold_store.source = source
        return cost._replace(page_reads=self.pages.reads - reads, value_reads=len(keys))


class Replica(SingleNode):
    """Executes commands as parts of log entries, since no client can call the internal ones."""

    def start(self) -> None:
        super().start()
        self.context = Context(self.keyspace)
        self.context.apply_effects = self.world.node.shards[0].shard.executor.write_context.apply_effects
        self.context.now_ms = self.world.node.shards[0].shard.applied.time_ms
        arguments = {
            "{inputs}": Inputs([b"set", b"few", b"made"], [b"made"], {}, {}),
            "{search}": Count(b"index", 1 << 30, Search(b"w7", 2, {})), "{header}": TransactionHeader(1, 1, {1: 1}, 0),
            "{indexes}": {b"other": self.keyspace.library.indexes[b"index"]}, "{sources}": self.keyspace.meta().library,
            "{bulk}": Bulk(b"0", [b"a"], [b"v"], [], []), "{usage}": UsageHistory(0, False, [b"a"], [5]),
            "{series_query}": SeriesRequest(key=b"series", needs_heads=True),
        }  # fmt: skip
        self.words |= {word: [msgpack.encode(each)] for word, each in arguments.items()}
        self.words["{replication}"] = [replication.encode(replication.INITIAL)]
        self.words["{staging}"] = [replication.encode(replication.ReplicationState(staging=16))]
        self.words["{effects}"] = [pack_calls([[b"HINCRBY", b"hash", b"m6", b"1"]])]
        self.words["{cursor}"] = [replication.encode(Cursor())]
        self.words["{staged}"] = [pack_calls([[b"SET", b"made", b"v"]])]
        self.words["{record}"] = [codec.encode(b"v", None)]

    def call(self, argv: list[bytes]) -> bytes:
        self.context.now_ms += 2
        TABLE.lookup_logged(argv).handler(self.context, argv)
        return b"+"

    def settle(self) -> None:
        """The node must not react to entries that it has not logged."""

    flush = settle


class BusyNode(SingleNode):
    """Kills a running script, as the server does when that polls the sockets."""

    def call(self, argv: list[bytes]) -> bytes:
        busy = self.world.node.scripting.busy
        busy.begin([b"FCALL" if argv[0] == b"FUNCTION" else b"EVAL"])
        busy.kill(is_function=names_function(argv))
        busy.end()
        return b"+"


def few_commands(size: int) -> list[list[bytes]]:
    """The keys and some large values of `data`, for subjects that each run must fill again."""
    return [[*map(as_bytes, each)] for each in islice(data(size), 5)]


class ThreeNodes(Subject):
    """A new cluster for each run. The costs are those of all nodes, without the migration that a call requests."""

    def run(self, row: Row, number: int) -> Cost:
        fleet = self.fleet = Fleet(world=UncheckedShards if self.family == "placement" else UncheckedWorld)
        fleet.elect()
        for shard_ctx in fleet[1].node.shards[1:]:
            shard_ctx.shard.raft.campaign()
            shard_ctx.activate()
        know_each_other(fleet)
        node, self.client = fleet[1].node, fleet[1].connect()
        for argv in few_commands(self.size):
            assert not self.call(argv).startswith(b"-")
        fleet.pass_time(1000)
        for shard_ctx in [each for world in fleet.worlds.values() for each in world.node.shards]:
            shard_ctx.refresh()  # or the next request would record the access times of the new keys
        if row.command.name == "redraft|found":
            node.cluster = node.cluster._replace(id=new_cluster_id("1=a:1", 1, 0))
        handshake = OutboundHandshake(fleet[2].node.network.dialer, node.id, b"FRAMES", b"n" * NONCE_BYTES)
        self.words = {
            "{joiner}": ["10.0.0.4:7000", "new", join_proof(node.cluster.secret, "10.0.0.4:7000", "new"), NEWEST],
            "{hello}": handshake.hello_command()[2:], "{proof}": lambda: handshake.on_answered(self.reply())[2:],
            "{founders}": [1, "1=a:1", 1, 1],
        }  # fmt: skip
        with no_move_begins():
            return super().run(row, number)

    def _step(self) -> None:
        self.fleet.settle()
        if not self.client.raw:
            self.fleet.pass_time(RAFT_TICK_MS)

    def call(self, argv: list[bytes]) -> bytes:
        return first_reply(self.client, argv, self._step)

    def settle(self) -> None:
        self.fleet.pass_time(2 * RAFT_TICK_MS)
        if 4 in self.fleet[1].node.config.raft.conf.members() and 4 not in self.fleet.worlds:
            self.fleet.add(4)
            self.fleet[4].node.network.members.incarnation = "new"
            self.fleet.pass_time(2 * RAFT_TICK_MS)


class OnDisk(Subject):
    """A node with RocksDB and the server's exporter, whose threads run inline. Checkpoints outlast their calls."""

    def run(self, row: Row, number: int) -> Cost:
        async def inline(function: Callable[..., Any], *arguments: Any) -> Any:
            return function(*arguments)

        with (
            closing(ShardNode(self.directory / str(self.runs))) as self.host,
            mock.patch("redraft.node.sessions.time_slices.TIME_SLICE_NS", 1 << 60),
            mock.patch("trio.to_thread.run_sync", inline),
            mock.patch("redraft.server.transfer.rdb_sync.shutil"),
        ):
            node, reactor = self.host.node, SimpleNamespace(wake=lambda: None)
            for argv in few_commands(self.size):
                self.host.call(*argv)
            self.host.flush()
            node.check, self.host._take_replies = lambda: None, list
            self.host.session.transport = SimpleNamespace(unsent=b"", unsent_bytes=0)
            node.standby.replicas.handshake(self.host.session).is_rdb_only = True
            node.server.rdb_sender = CheckpointExporter(
                node, reactor, self.host.storages, lambda task: self.nursery.start_soon(task)
            )
            return super().run(row, number)

    def call(self, argv: list[bytes]) -> bytes:
        return trio.run(self._call, argv, clock=MockClock(autojump_threshold=0))

    async def _call(self, argv: list[bytes]) -> bytes:
        session, pieces = self.host.session, []
        async with trio.open_nursery() as self.nursery:
            self.host.execute(argv)
            with trio.fail_after(100):
                while not pieces or session.blocked:
                    self.host.tick()
                    await trio.sleep(0.1)
                    pieces += session.out
                    session.out.clear()
            self.nursery.cancel_scope.cancel()
        return pieces[-1]


SUBJECTS = {"internal": Replica, "busy": BusyNode, "membership": ThreeNodes, "placement": ThreeNodes, "exports": OnDisk}
"""By family, where that is not `SingleNode`."""
