"""A node without sockets, disk or real clock. Tests send bytes, advance time, delay fsyncs and read replies.

`World` drives the same tick as `server.loop.reactor`. The test decides when time passes (`advance`), when an fsync
completes (`hold`, `release`) and when jobs run (`run_jobs`).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from copy import deepcopy
from random import Random
from typing import Any

import hiredis

from redraft.assembly.node import FullNode
from redraft.config.settings import Settings
from redraft.features.search.runtime.indexers import Indexers
from redraft.features.search.runtime.saved_indexes import restore_indexes
from redraft.ids import FIRST_SHARD_GROUP, METADATA_GROUP, GroupId, Index, NodeId
from redraft.keyspace.cache.value_cache import NO_LIMIT
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.record_writer import RecordWriter
from redraft.keyspace.spill.rows import ROWS_PREFIX
from redraft.levels import NEWEST
from redraft.node.base.jobs import Job
from redraft.node.lifecycle import begin_to_serve
from redraft.node.ready.ready_loop import Persist
from redraft.node.replica.flush.storage import ImageDigest
from redraft.node.sessions.session import Session
from redraft.node.shard_context import Stored
from redraft.raft.messages import NON_MEMBER, ConfState, SnapshotMeta
from redraft.shard.shard import AppliedPoint, FlushPoint
from redraft.values import codec
from redraft.values.btree.store import PAGE_PREFIX, PageStore
from redraft.values.paged import header
from support.derived_files import MemoryDerivedFiles
from support.key_index import RecordsImage, check_rows, is_live, load_image
from support.memory_checkpoint import MemoryCheckpoint
from support.memory_log import MemoryStorage
from support.newer import commands_of
from support.processes import NOTHING, ReplyError, as_bytes

START_MS = 1_700_000_000_000
CHECK_EVERY = 32
"""Ticks between invariant checks. They also run whenever the node has settled."""
MAX_TICKS = 1000
"""A node that is still busy after this many ticks fails the test."""


class FakeClock:
    """A manually advanced clock. Each monotonic reading can also advance it, to simulate work."""

    def __init__(self) -> None:
        self.ns = 0
        self.look_ns = 0
        self.wall_ms = START_MS
        """Wall time at monotonic time 0. Change it to step the wall clock."""

    def now_ms(self) -> int:
        return self.wall_ms + self.ns // 1_000_000

    def now_us(self) -> int:
        return self.wall_ms * 1000 + self.ns // 1000

    def monotonic_ns(self) -> int:
        self.ns += self.look_ns
        return self.ns


class DictStorage(RecordsImage):
    """An image in a dict; implements `node.replica.flush.storage.ShardStorage`."""

    def __init__(self, log: MemoryStorage) -> None:
        super().__init__({})
        self.point: FlushPoint | None = None
        self.load_error = self.loaded_stamp = ""
        self.index_files, self.effect_files = MemoryDerivedFiles(), MemoryDerivedFiles()
        self.prepared: tuple[dict[bytes, bytes], FlushPoint | None] = ({}, None)
        self.log = log

    def writer(self) -> DictWriter:
        return DictWriter(self)

    def new_image(self, source: object = None) -> DictWriter:
        return DictWriter(self, is_new=True)

    def link(self, name: str) -> MemoryCheckpoint:
        return MemoryCheckpoint(self.point, self.records)

    def shared_files(self) -> set[tuple[int, int]]:
        return set()

    def log_bytes(self, after: int, last: int) -> int:
        """The payload bytes of the stored log entries in (`after`, `last`]."""
        return self.log.size_bytes(after, last)

    def compact_log(self, index: Index) -> None:
        self.log.compact(index)

    def drop_log(self, first: Index) -> None:
        self.log.drop_entries(first)

    def digest(self) -> Callable[[], ImageDigest]:
        store, point = PageStore(self.records.get), self.point
        assert point is not None
        records = [
            (key, codec.encode(*header.decode(record, store)) if header.is_header(record) else record)
            for key, record in sorted(self.records.items())
            if key < ROWS_PREFIX
        ]

        def compute() -> ImageDigest:
            whole = hashlib.sha256(b"".join(key + record for key, record in records)).hexdigest()
            return ImageDigest(point, len(records), whole)

        return compute

    def prepare(self, image: DictStorage) -> SnapshotMeta:
        """Prepare a received snapshot and return its metadata."""
        self.prepared = dict(image.records), image.point
        assert image.point is not None
        applied = image.point.applied
        return SnapshotMeta(applied.index, applied.term, applied.conf)

    def install(self, meta: SnapshotMeta) -> tuple[Keyspace, AppliedPoint]:
        self.records, self.point = self.prepared
        self.log.restore(meta)
        return self.load()

    def replace_image(self) -> tuple[Keyspace, AppliedPoint]:
        self.records, self.point = self.prepared
        return self.load()

    def mark_corrupt(self) -> None:
        """A dict always loads, so it needs no marker."""

    def record_losses(self, records: dict[bytes, bytes]) -> None:
        """Only `redraft repair` uses the journal."""

    def preserve_image(self) -> str:
        return "memory"

    def clear(self) -> None:
        self.records.clear()
        self.point = None
        self.log.restore(SnapshotMeta(conf=NON_MEMBER))

    def load(self, *, cache_bytes: int = NO_LIMIT) -> tuple[Keyspace, AppliedPoint]:
        """Load the keyspace from the image."""
        if self.point is None:
            return Keyspace(), AppliedPoint()
        self.loaded_stamp = self.point.stamp
        return load_image(self.point.keyspace, self.records, cache_bytes), self.point.applied


class DictWriter(RecordWriter):
    """A flush in progress; implements `node.replica.flush.storage.ImageWriter`."""

    def __init__(self, storage: DictStorage, *, is_new: bool = False) -> None:
        self._storage = storage
        self._is_new = is_new
        self._changes: dict[bytes, bytes | None] = {}
        self._last = b""

    def put(self, key: bytes, value: bytes) -> None:
        self._add(key, value)

    def delete(self, key: bytes) -> None:
        self._add(key, None)

    def _add(self, key: bytes, value: bytes | None) -> None:
        assert key > self._last, "keys come in strictly ascending order"
        self._last = key
        self._changes[key] = value

    def finish(self, point: FlushPoint) -> None:
        if self._is_new:
            self._storage.records.clear()
        for key, value in self._changes.items():
            if value is None:
                self._storage.records.pop(key, None)
            else:
                self._storage.records[key] = value
        named = {*point.keyspace.prefixes(), PAGE_PREFIX}
        for key in [key for key in self._storage.records if not is_live(key, named)]:
            del self._storage.records[key]
        if point.keyspace.key_index is not None:
            check_rows(point.keyspace, self._storage.records)
        self._storage.point = point

    def abort(self) -> None:
        self._changes.clear()


class Client:
    """A `World` client. The node reads its input on the next tick."""

    def __init__(self, world: World, session: Session) -> None:
        self.world = world
        self.session = session
        self.closed = False
        """Whether the node has closed the connection."""
        self.raw = b""
        """All bytes received."""
        self._reader = hiredis.Reader(replyError=ReplyError, notEnoughData=NOTHING)

    @property
    def id(self) -> int:
        return self.session.id

    def send(self, data: bytes) -> None:
        """Send raw bytes."""
        self.world.inbox.append((self, data))

    def ask(self, *commands: str) -> None:
        """Send command lines in one chunk: `ask("MULTI", "SET key value")`."""
        self.send(b"".join(hiredis.pack_command(tuple(map(as_bytes, line.split()))) for line in commands))

    def feed(self, data: bytes) -> None:
        """Handle received bytes."""
        self.raw += data
        self._reader.feed(data)

    def replies(self) -> list[Any]:
        """Return the replies received since the last call, with errors as `ReplyError`."""
        found = []
        while (reply := self._reader.gets()) is not NOTHING:
            found.append(reply)
        return found

    def __call__(self, *words: bytes | str | int) -> Any:
        """Send one command, run until idle, and return its reply. A single string is split into arguments."""
        if len(words) == 1 and isinstance(words[0], str):
            words = tuple(words[0].split())
        self.send(hiredis.pack_command(tuple(map(as_bytes, words))))
        self.world.settle()
        replies = self.replies()
        assert len(replies) == 1, (words, replies)
        return replies[0]

    def pipeline(self, *commands: str) -> list[Any]:
        """Send commands in one chunk, run until idle, and return the replies."""
        self.ask(*commands)
        self.world.settle()
        return self.replies()

    def hang_up(self) -> None:
        """Close the connection from the client's side."""
        self.world.close(self)


def indexer_of(shard_ctx):
    """The search indexer of a shard."""
    return shard_ctx._node.features[Indexers].of(shard_ctx)


class World:
    """One node with its clients and a fake machine."""

    is_stepwise, syncs_inline = False, True
    has_raft_clock = False
    """Whether Raft ticks happen by themselves when they are due."""

    node_class = FullNode

    def __init__(self, seed: int = 0, node_id: int = 1, start: SnapshotMeta | None = None, **settings: object) -> None:
        self.clock = FakeClock()
        self.frames: list[tuple[NodeId, bytes]] = []
        """Outgoing peer messages."""
        self.settings = Settings(**{"enable_debug_command": "yes", **settings})
        self.random = Random(seed)
        self.log, self.config_log = MemoryStorage(), MemoryStorage()
        self.log.start = self.config_log.start = start or SnapshotMeta()
        self.id = NodeId(node_id)
        self.image = DictStorage(self.log)
        self._is_put_back = False
        self.lives: bytes | None = None
        self.access_state: bytes | None = None
        self.born_ns = 0
        """Creation time of the data directory; 0 means unknown."""
        self.promises: bytes | None = None
        self.clients: dict[Session, Client] = {}
        self.inbox: list[tuple[Client, bytes]] = []
        self.jobs: list[Job] = []
        """Jobs taken from the node but not yet run."""
        self.hold = False
        """Whether new fsyncs block until `release`."""
        self.first_shards = 0
        """The initial shard count if shards were added since; otherwise 0."""
        self.level = NEWEST
        """The highest feature level supported after the next start."""
        self._unchecked = 0
        """Active ticks since the last invariant check."""
        self._open()

    def _open(self) -> None:
        """Load the image, replay the log and start serving, as `server.app` does."""
        self.storages = {FIRST_SHARD_GROUP: self.image}
        self._add_groups(self.storages)
        self.node.memory.prefetcher.latency.forced = False
        self.node.network.state_loss.read(self.lives, self.promises)
        self.node.network.state_loss.born_ns = self.born_ns
        self.node.network.state_loss.save_boot_history = lambda data: setattr(self, "lives", data)
        self.node.network.state_loss.peer_watermarks.save = lambda data: setattr(self, "promises", data)
        if isinstance(self.node, FullNode):
            self.node.user_service.store.open(self.access_state, lambda data: setattr(self, "access_state", data))
        self.node.network.state_loss.begin()
        begin_to_serve(self.node, self._write)

    def _add_groups(self, images: dict[GroupId, DictStorage]) -> None:
        logs = {METADATA_GROUP: self.config_log, **{group: image.log for group, image in images.items()}}
        shards = {group: Stored(image.load(), image) for group, image in images.items()}
        for group, (loaded, image) in shards.items():
            restore_indexes(group, loaded[0], image)
        self.node = self.node_class(
            self.settings,
            self.clock,
            self.random,
            commands_of(self.level),
            self.id,
            logs,
            shards,
            level=self.level,
            open_shard=self._open_shard,
            first_shards=self.first_shards,
        )

    def _open_shard(self, group: GroupId, conf: ConfState) -> tuple[MemoryStorage, Stored]:
        """Create the storage for a new shard."""
        raise NotImplementedError

    def copy(self) -> Callable[[], None]:
        """Copy the disk. Returns a function that restores the copy for the next start."""
        kept = deepcopy((self.log, self.config_log, self.image.records, self.image.point, self.lives, self.promises))

        def put_back() -> None:
            self.log, self.config_log, records, point, self.lives, self.promises = deepcopy(kept)
            self.image = DictStorage(self.log)
            self.image.records, self.image.point = records, point
            self._is_put_back = True

        return put_back

    def restart(self) -> None:
        """Simulate a crash and restart from the log and image."""
        if not self._is_put_back:
            self.promises = self.node.network.state_loss.peer_watermarks.take_unsaved() or self.promises
        self._is_put_back = False
        for client in list(self.clients.values()):
            client.closed = True
        self.clients.clear()
        self.inbox.clear()
        self.jobs.clear()
        self.hold = False
        self._open()

    def connect(self, address: str = "", *, unix: bool = False) -> Client:
        """Connect a new client."""
        address = address or f"127.0.0.1:{40_000 + len(self.node.registry.clients)}"
        session = self.node.open_session(address, "127.0.0.1:6379", unix=unix)
        client = self.clients[session] = Client(self, session)
        return client

    def close(self, client: Client) -> None:
        """Close a client's connection and session."""
        client.closed = True
        if self.clients.pop(client.session, None) is not None:
            self.node.registry.close(client.session)

    # Ticks.

    def tick(self) -> None:
        """Run one reactor iteration."""
        node = self.node
        node.begin_tick()
        inbox, self.inbox = self.inbox, []
        node.input.expect(len(inbox))
        for client, data in inbox:
            if not client.closed:
                node.receive(client.session, data)
        next(node.finish_tick(self, has_input=bool(inbox)), None)
        self._unchecked += bool(inbox or self.frames or self.jobs)
        if self._unchecked == CHECK_EVERY:
            self._check()

    def _check(self) -> None:
        self._unchecked = 0
        self.node.check()

    def prepare_raft_tick(self) -> bool:
        return self.has_raft_clock

    def start_job(self, job: Job) -> None:
        self.jobs.append(job)

    def write(self, persists: list[Persist]) -> bool:
        return self.is_durable()

    def is_durable(self) -> bool:
        if not self.hold:
            self._write(self.node.persisting)
        return not self.hold

    def send_frames(self, frames: list[tuple[NodeId, bytes]]) -> None:
        self.frames += frames

    def _write(self, persists: list[Persist]) -> None:
        for group, _, ready in persists:
            log = self.config_log if group == METADATA_GROUP else self.log
            log.write(ready.hard_state, ready.entries)

    def send_replies(self) -> None:
        node = self.node
        while node.registry.outgoing:
            sessions = node.registry.take_outgoing()
            for session in sessions:
                assert session.id not in node.registry.sub_sessions, (
                    "the node talks to itself here, and to nobody outside"
                )
                assert session.closed or not session.is_internal, "what a guest is answered leaves with the frames"
                client = self.clients.get(session)
                if client is None:
                    continue
                out, session.out = session.out, []
                client.feed(b"".join(out))
                ends = session.close_after_reply and session.blocked is None
                if session.killed or (ends and not session.segments):
                    self.close(client)

    # Time, disk, jobs.

    def advance(self, milliseconds: int) -> None:
        """Advance time and run the timers that are due."""
        self.clock.ns += milliseconds * 1_000_000
        self.tick()

    def release(self) -> None:
        """Complete the pending fsync and stop delaying later ones."""
        self.hold = False
        self.settle()

    def run_jobs(self) -> None:
        """Run the pending jobs to completion."""
        jobs, self.jobs = self.jobs, []
        for job in jobs:
            job.run()
            job.done()
        self.tick()

    def wants_tick(self) -> bool:
        """Whether another tick has work that needs neither time to pass nor a held fsync."""
        return bool(self.inbox) or (not self.node.persisting and self.node.wants_tick())

    def settle(self) -> None:
        """Tick until the node is idle or waits for time, a held fsync or a job."""
        for _ in range(MAX_TICKS):
            self.tick()
            if not self.wants_tick():
                if self._unchecked:
                    self._check()
                return
        raise AssertionError("the node never comes to rest")

    def finish(self) -> None:
        """Run ticks and jobs until none is left."""
        self.settle()
        while self.jobs:
            self.run_jobs()
            self.settle()
