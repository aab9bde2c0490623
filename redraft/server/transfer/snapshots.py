"""Snapshots on their way to a node that lacks more than the log still has.

The sender takes a checkpoint of its image (hard links, milliseconds) and sends it file by file over a connection of
its own, so that no heartbeat waits behind it. The receiver says first how much of each file it has from an attempt that
broke off (`snapshot_files`), and is sent the rest. It writes the files beside its image, checks their CRCs, makes them
durable, and reads the keyspace from them in a thread, while it goes on as before. Only then it says OK; what is left
for the moment of installing is a few milliseconds (`shard_storage`). A node sends a few snapshots at a time, and the
others wait (`snapshot_queue`).

```
→ length (4 bytes, little endian), msgpack Contents        ← array of integers: the bytes of each file that are here
→ the missing bytes of the files one behind the other      ← OK
```
"""

from __future__ import annotations

import logging
import shutil
import struct
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TypeGuard

import msgspec
import trio

from redraft.errors import CommandError, DamagedDataError, RedraftError, StorageError, reason_of
from redraft.ids import FIRST_SHARD_GROUP, GroupId, NodeId
from redraft.node.clients.session import Session
from redraft.node.node import Node
from redraft.node.shards.context import Side
from redraft.node.transport.framing import FrameError
from redraft.node.transport.handshake import GreetingError
from redraft.raft.messages import SnapshotMeta
from redraft.resp.reply import OK
from redraft.server.loop.peer_dialer import GREETING_SECONDS, dial, read_reply
from redraft.server.loop.reactor import Reactor
from redraft.server.net.stream import Stream
from redraft.server.store.shard_storage import DiskShardStorage
from redraft.server.store.snapshot_files import CHUNK_BYTES, File, IncomingFiles, list_files

log = logging.getLogger("redraft.snapshots")

MOST_CONTENTS_BYTES = 16 << 20
ANSWER_SECONDS = 600.0
STALL_SECONDS = 60.0
"""A node that takes no chunk for so long gives up its turn. It keeps what it has for the next attempt."""
_LENGTH = struct.Struct("<I")


class Contents(msgspec.Struct, frozen=True, array_like=True):
    """What a snapshot is of, and its files in the order in which they are sent."""

    meta: SnapshotMeta
    files: list[File]
    group: GroupId = FIRST_SHARD_GROUP
    """The shard that it is of."""

    def size(self) -> int:
        """The bytes of all files."""
        return sum(file.size for file in self.files)


# Sending.


async def send_snapshot(node: Node, side: Side, reactor: Reactor, storage: DiskShardStorage, peer: NodeId) -> bool:
    """Bring a snapshot of a shard to a node and have it installed there. Returns whether it has arrived. `node` is this
    one's side of that shard; the caller removes the other node from its `needed_behind` and `sending_snapshots`."""
    directory = storage.image.path.parent / f"sending-{peer}"
    # The log after it is needed until the other node has caught up, and a flush may end while the copy is read.
    side.flusher.needed_behind[peer] = side.shard.flushed
    try:
        try:
            contents = await trio.to_thread.run_sync(_take, storage, directory, side.shard.group)
        except DamagedDataError as error:
            # What is sent is read first, or a node that joins is sent the damage again and again.
            side.flusher.on_image_damaged(error)
            raise
        log.info("node %d is sent a snapshot of entry %d", peer, contents.meta.index)
        address, context = node.members.address(peer), reactor.peer_context()
        with trio.fail_after(GREETING_SECONDS):
            stream = await dial(node, peer, address, b"SNAPSHOT", context)
        async with stream:
            await _send(stream, directory, contents, partial(side.sending_snapshots.__setitem__, peer))
        side.on_snapshot_brought(peer, contents.meta)
        return True
    except (OSError, GreetingError, RedraftError, trio.TooSlowError) as error:
        reason = reason_of(error) or "it took too long"
        node.often.warning(log, peer, "the snapshot for node %d did not arrive: %s", peer, reason)
        return False
    finally:
        shutil.rmtree(directory, ignore_errors=True)
        reactor.wake()


def _take(storage: DiskShardStorage, directory: Path, group: GroupId) -> Contents:
    """A checkpoint of the image in `directory`, which is whole. Raises StorageError, DamagedDataError."""
    meta = storage.checkpoint(directory)
    return Contents(meta, list_files(directory), group)


async def _send(
    stream: Stream, directory: Path, contents: Contents, progress: Callable[[tuple[int, int]], None]
) -> None:
    """`progress` is told how many bytes of the files have left, and how many there are."""
    head = msgspec.msgpack.encode(contents)
    with trio.fail_after(ANSWER_SECONDS):
        await stream.send_all(_LENGTH.pack(len(head)) + head)
        held = await read_reply(stream)
    if not _fits(held, contents):
        raise GreetingError("it cannot have what it says that it has")
    whole, sent = contents.size(), sum(held)
    for file, there in zip(contents.files, held, strict=True):
        with (directory / file.name).open("rb") as source:
            source.seek(there)
            while chunk := source.read(CHUNK_BYTES):
                progress((sent, whole))
                with trio.fail_after(STALL_SECONDS):
                    await stream.send_all(chunk)
                sent += len(chunk)
    progress((whole, whole))
    with trio.fail_after(ANSWER_SECONDS):
        await read_reply(stream)


def _fits(held: object, contents: Contents) -> TypeGuard[list[int]]:
    """Whether an answer says how much of each file is there."""
    return (
        isinstance(held, list)
        and len(held) == len(contents.files)
        and all(isinstance(n, int) and 0 <= n <= file.size for n, file in zip(held, contents.files, strict=True))
    )


# Receiving.


class SnapshotReceiver:
    """Takes a snapshot that another node sends; implements `node.transport.link_state.Link`."""

    def __init__(
        self,
        node: Node,
        places: Mapping[GroupId, Place],
        session: Session,
        peer: NodeId,
    ) -> None:
        self.peer = peer
        self.is_being_read = False
        """Whether all has come, and a thread works on it."""
        self._gave_way = False
        self._node = node
        self._side: Side
        """The snapshot's shard, set when its header arrives."""
        self._places = places
        self._storage: DiskShardStorage
        self._session = session
        self._head = bytearray()
        self._contents: Contents | None = None
        self._files: IncomingFiles | None = None
        """The snapshot's files; None until it is known how much of them is here already."""
        self._error = ""

    def receive(self, data: bytes) -> None:
        """Bytes have come. Raises FrameError."""
        if self._gave_way:
            raise FrameError("another snapshot has taken its place")
        try:
            if self._contents is None:
                self._take_head(data)
            elif self._files is None or self.is_being_read:
                raise FrameError("bytes that were not asked for")
            else:
                self._files.write(memoryview(data))
                self._maybe_prepare()
        except (OSError, StorageError) as error:
            raise FrameError(f"the snapshot cannot be kept: {error}") from error

    def _take_head(self, data: bytes) -> None:
        head = self._head
        head += data
        if len(head) < _LENGTH.size:
            return
        (size,) = _LENGTH.unpack_from(head)
        if size > MOST_CONTENTS_BYTES:
            raise FrameError(f"a list of files of {size} bytes")
        if len(head) < _LENGTH.size + size:
            return
        if len(head) > _LENGTH.size + size:
            raise FrameError("bytes that were not asked for")
        try:
            contents = msgspec.msgpack.decode(bytes(head[_LENGTH.size :]), type=Contents)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise FrameError(f"a list of files that cannot be read: {error}") from error
        place = self._places.get(contents.group)
        if place is None:
            self._session.answer(CommandError(f"ERR shard {contents.group} is not here"))
            self._node.desk.outgoing[self._session] = None
            return
        for file in contents.files:
            if "/" in file.name or file.name in ("", ".", ".."):
                raise FrameError(f"a file of the name {file.name!r}")
        place.take(self)
        self._side, self._storage = place.side, place.storage
        self._storage.let_go()
        self._side.prepared_snapshot = None
        self._contents = contents
        self._in_a_thread(self._look, self._ask)

    def _in_a_thread(self, run: Callable[[], None], done: Callable[[], None]) -> None:
        """Have `run` done in a thread, then `done` in a tick if it went well and the connection is still there."""
        self.is_being_read = self._side.reads_snapshot = True
        self._node.jobs.add(partial(self._run, run), partial(self._on_job_done, done))

    def _run(self, run: Callable[[], None]) -> None:
        try:
            run()
        except (StorageError, OSError) as error:
            self._error = reason_of(error)

    def _on_job_done(self, done: Callable[[], None]) -> None:
        self.is_being_read = self._side.reads_snapshot = False
        session = self._session
        if self._error:
            text = "the snapshot that node %d has sent cannot be used: %s"
            self._node.often.warning(log, self.peer, text, self.peer, self._error)
            session.killed = True
        elif session.closed:
            self._storage.let_go()  # nobody will say that it is to be installed
            self.close()
            return
        else:
            done()
        self._node.desk.outgoing[session] = None

    def _look(self) -> None:
        assert self._contents is not None
        self._files = IncomingFiles(self._storage.incoming, self._contents.files)

    def _ask(self) -> None:
        assert self._contents is not None
        assert self._files is not None
        index, held, whole = self._contents.meta.index, sum(self._files.held), self._contents.size()
        log.info("node %d sends a snapshot of entry %d: %d bytes, %d are here already", self.peer, index, whole, held)
        self._session.answer(self._files.held)
        self._maybe_prepare()

    def _maybe_prepare(self) -> None:
        assert self._files is not None
        if self._files.is_whole():
            self._in_a_thread(self._prepare, self._on_prepared)

    def _prepare(self) -> None:
        assert self._files is not None
        assert self._contents is not None
        self._files.sync()
        self._storage.prepare(self._contents.meta)

    def _on_prepared(self) -> None:
        assert self._contents is not None
        self._side.prepared_snapshot = self._contents.meta.index
        self._session.answer(OK)

    def is_open(self) -> bool:
        """Whether it may still go on, or a thread works on it."""
        return self.is_being_read or not (self._gave_way or self._session.closed)

    def give_way(self) -> None:
        """Another snapshot takes this one's place."""
        self._gave_way = True
        self.close()

    def close(self) -> None:
        """The connection has ended."""
        if self._files is not None and not self.is_being_read:
            self._files.close()


class Place:
    """The place beside a shard's image. One incoming snapshot at a time uses it: the newest, since an earlier one
    comes from a former leader or by a link that broke."""

    def __init__(self, node: Node, side: Side, storage: DiskShardStorage) -> None:
        self._node = node
        self.side = side
        self.storage = storage
        self._newest: SnapshotReceiver | None = None

    def tidy(self) -> None:
        """A flush has ended, so this node follows by its log. What is left of a snapshot that broke off is of no use
        then, nor is one that was received, and not installed before its entry was applied here."""
        node, side = self._node, self.side
        prepared = side.prepared_snapshot
        is_open = self._newest is not None and self._newest.is_open() and prepared is None
        is_needed = prepared is not None and prepared > side.shard.flushed
        if is_open or is_needed or side.shard.raft.installs or node.shutdown_requested is not None:
            return
        if prepared is not None:
            self.storage.let_go()
            side.prepared_snapshot = None
        aside = self.storage.set_incoming_aside()
        if aside is not None:
            node.jobs.add(lambda: shutil.rmtree(aside, ignore_errors=True), lambda: None)

    def take(self, receiver: SnapshotReceiver) -> None:
        """A snapshot comes. Raises FrameError."""
        newest = self._newest
        if (newest is not None and newest.is_being_read) or self.side.shard.raft.installs:
            raise FrameError("another snapshot is being read or installed")
        if newest is not None:
            newest.give_way()
        self._newest = receiver
