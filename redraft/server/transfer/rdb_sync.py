"""Sending copies in Redis's form (see `node.clients.sync_request`).

```
$EOF:<40 letters>\\r\\n, a file of RDB or the records of one, the same 40 letters
```

First all that is applied is flushed, and each shard's image copied by hard links: so a copy is of one entry of each
shard's log, and every acknowledged write before the command is in it. Then a thread makes a piece at a time of what is
in the images, and the next one when the client has taken that: a slow client costs disk space, and no memory.

A copy is read once before anybody gets it. A damaged image is made anew from memory and copied again: a backup would
else keep the damage under a checksum that fits it.
"""

from __future__ import annotations

import logging
import os
import shutil
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import trio

from redraft.commands.dump_contents import content_of
from redraft.errors import CommandError, DamagedDataError, StorageError
from redraft.ids import FIRST_SHARD_GROUP, SLOT_COUNT, GroupId
from redraft.keyspace.image_keys import key_of, slot_of
from redraft.keyspace.lazy_free import Graveyard
from redraft.keyspace.ownership import Ownership
from redraft.node.clients.session import NO_REPLY, Session
from redraft.node.clients.sync_request import EVERYTHING, Parts
from redraft.node.commands.connection import REDIS_VERSION
from redraft.node.node import Node
from redraft.rdb import file_writer
from redraft.rdb.encode import encode
from redraft.server.loop.reactor import Reactor
from redraft.server.net.connection import Connection
from redraft.server.store.shard_storage import DiskShardStorage, point_of
from redraft.server.store.snapshot_files import File, list_files
from redraft.shard.shard import FlushPoint
from redraft.slots import in_ranges, key_slot
from redraft.storage.image import Image
from redraft.storage.rocks import translated
from redraft.values import codec

log = logging.getLogger("redraft.server")

MOST_AT_ONCE = 4
DIRECTORY = "copy-"
"""The prefix of the directories, beside an image, that hold copies of it."""
SILENCE_SECONDS = 60.0
"""A client that takes nothing for so long is given up."""
LOOK_SECONDS = 0.5
"""How soon a copy is deleted when nobody reads it any more."""
PIECE_BYTES = 256 * 1024
REST_EVERY = 100
REST_SECONDS = 0.001
"""After `REST_EVERY` keys the thread sleeps so long, or the node's own thread would wait 5 ms for the interpreter."""
FREED_MEMBERS = 1000
"""How many members of a large value are freed at once."""
PAUSES_SECONDS = (0.001, 0.05)
"""The first and the longest pause between two checks whether a client has taken a piece."""


class Copies:
    """The copies of the data that are being sent to clients (`node.clients.sync_request.Copier`)."""

    def __init__(
        self,
        node: Node,
        reactor: Reactor,
        storages: dict[GroupId, DiskShardStorage],
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        """`start` begins a task."""
        self._node = node
        self._reactor = reactor
        self._storages = storages
        self._start = start
        self._kept: dict[Session, Path] = {}
        """The copy of an image that each session reads."""
        self._turns = trio.Semaphore(MOST_AT_ONCE)
        self._free = list(range(MOST_AT_ONCE))
        """Numbers of directories that nobody uses."""
        for storage in storages.values():
            for left in storage.image.path.parent.glob(f"{DIRECTORY}*"):  # left by a node that was killed
                shutil.rmtree(left, ignore_errors=True)

    def begin(self, session: Session, groups: Sequence[GroupId], parts: Parts = EVERYTHING, *, is_file: bool) -> None:
        """Send a session a copy."""
        self._start(partial(self._run, session, groups, parts, is_file))

    def keep(self, session: Session, group: GroupId) -> None:
        """Keep a copy of a shard's image for a session."""
        self._start(partial(self._keep, session, group))

    def read(self, session: Session, name: str, offset: int, size: int) -> None:
        """Answer a session with bytes of a file of its copy. Raises CommandError."""
        directory = self._kept.get(session)
        if directory is None or not (path := directory / name).is_file() or path.parent != directory:
            raise CommandError("ERR there is no such file: a copy begins with REDRAFT IMAGE")
        self._start(partial(self._read, session, path, offset, size))

    async def _keep(self, session: Session, group: GroupId) -> None:
        desk, storage = self._node.desk, self._storages[group]
        async with self._turns:
            number = self._free.pop()
            directory = storage.image.path.parent / f"{DIRECTORY}{number}"
            try:
                await self._flush([group])
                await self._copy(group, directory)
                point, files = await trio.to_thread.run_sync(_files_of, directory)
                applied, ownership = point.applied, self._ownership(group, point)
                told = [[file.name.encode(), file.size, file.crc] for file in files]
                self._kept[session] = directory
                slots = [list(pair) for pair in ownership.whole()]
                desk.unblock(session, [applied.index, applied.term, applied.time_ms, told, slots])
                self._reactor.wake()
                while not session.closed and self._kept.get(session) is directory:
                    await trio.sleep(LOOK_SECONDS)
            except StorageError as error:
                log.warning("a copy for %s has failed: %s", session.address, error)
                desk.unblock(session, CommandError(f"ERR the copy has failed: {error}"))
                self._reactor.wake()
            finally:
                if self._kept.get(session) is directory:
                    del self._kept[session]
                self._free.append(number)
                shutil.rmtree(directory, ignore_errors=True)

    async def _read(self, session: Session, path: Path, offset: int, size: int) -> None:
        def read() -> bytes | CommandError:
            try:
                with path.open("rb") as file:
                    file.seek(offset)
                    return file.read(size)
            except OSError as error:
                return CommandError(f"ERR the copy cannot be read: {error.strerror}")

        self._node.desk.unblock(session, await trio.to_thread.run_sync(read))
        self._reactor.wake()

    async def _run(self, session: Session, groups: Sequence[GroupId], parts: Parts, is_file: bool) -> None:
        desk = self._node.desk
        async with self._turns:
            number = self._free.pop()
            directories = [self._storages[group].image.path.parent / f"{DIRECTORY}{number}" for group in groups]
            has_begun = False
            try:
                await self._flush(groups)
                for group, directory in zip(groups, directories, strict=True):
                    await self._copy(group, directory)
                if is_file and (self._node.config.table.moves or not await self._fit(groups, directories)):
                    raise StorageError("slots are on their way from one shard to another: ask again later")
                has_begun = True
                await self._send(session, _pieces(directories, groups, parts, is_file=is_file))
            except StorageError as error:
                log.warning("a copy for %s has failed: %s", session.address, error)
                if has_begun:
                    session.killed = True  # what it has is no copy
                    desk.outgoing[session] = None
                else:
                    desk.unblock(session, CommandError(f"ERR the copy has failed: {error}"))
            finally:
                self._free.append(number)
                for directory in directories:
                    shutil.rmtree(directory, ignore_errors=True)
        if not session.closed and session.blocked is not None:
            desk.unblock(session, NO_REPLY)
        self._reactor.wake()

    async def _flush(self, groups: Sequence[GroupId]) -> None:
        """Have all that is applied by now in the images."""
        for side in [side for side in self._node.sides if side.shard.group in groups]:
            flushed = trio.Event()
            side.stir()
            side.flusher.request(flushed.set)
            self._reactor.wake()
            await flushed.wait()

    async def _copy(self, group: GroupId, directory: Path) -> None:
        """Copy a shard's image, and see that the copy is whole, and is of a replica: the node may have let go of the
        shard while it waited for the flush. Raises StorageError."""
        copy, meta = partial(self._storages[group].checkpoint, directory), None
        try:
            meta = await trio.to_thread.run_sync(copy)
        except DamagedDataError as error:
            self._node.sides[group - FIRST_SHARD_GROUP].flusher.on_image_damaged(error)
        if meta is None:  # not within the handler, where the error keeps the first copy's files open
            await self._flush([group])
            meta = await trio.to_thread.run_sync(copy)
        if not meta.conf.has(self._node.id):
            raise StorageError(f"this node has nothing of shard {group} now: ask again")

    def _ownership(self, group: GroupId, point: FlushPoint) -> Ownership:
        return point.keyspace.ownership or Ownership(self._node.slot_map.began_with(group))

    async def _fit(self, groups: Sequence[GroupId], directories: Sequence[Path]) -> bool:
        """Whether the copies of all shards have each slot once. The config table cannot say: it may be behind. Raises
        StorageError."""
        slots: list[int] = []
        for group, directory in zip(groups, directories, strict=True):
            slots += in_ranges(self._ownership(group, await trio.to_thread.run_sync(_point_in, directory)).slots)
        return sorted(slots) == list(range(SLOT_COUNT))

    async def _send(self, session: Session, pieces: Iterator[bytes]) -> None:
        """Send what there is, each piece when the last one was taken. Raises StorageError."""
        mark = os.urandom(20).hex().encode()
        piece = b"$EOF:" + mark + b"\r\n"
        connection: Connection = session.transport
        desk = self._node.desk
        while piece and not session.closed:
            session.out.append(piece)
            desk.outgoing[session] = None
            self._reactor.wake()
            pause, most = PAUSES_SECONDS
            left, taken_at = -1, trio.current_time()
            while not session.closed and (session.out or connection.unsent):
                await trio.sleep(pause)
                pause = min(2 * pause, most)
                if connection.unsent_bytes != left:
                    left, taken_at = connection.unsent_bytes, trio.current_time()
                elif trio.current_time() - taken_at > SILENCE_SECONDS:
                    raise StorageError(f"the client has taken nothing for {SILENCE_SECONDS:.0f} s")
            piece = await trio.to_thread.run_sync(next, pieces, b"")
        if not session.closed:
            session.out.append(mark)
            desk.outgoing[session] = None


def _point_in(directory: Path) -> FlushPoint:
    """What a copied image is of. Raises StorageError."""
    image = Image(directory)
    try:
        meta = image.meta()
        assert meta is not None
        return point_of(directory, meta)
    finally:
        image.close()


def _files_of(directory: Path) -> tuple[FlushPoint, list[File]]:
    """What a copied image is of, and its files. Raises StorageError."""
    point = _point_in(directory)
    with translated(f"reading {directory}"):
        return point, list_files(directory)


def _pieces(directories: Sequence[Path], groups: Sequence[GroupId], parts: Parts, *, is_file: bool) -> Iterator[bytes]:
    """A file of RDB, or the records of one, made of copies of images. Raises StorageError."""
    made = bytearray()
    file = file_writer.FileWriter(made.extend) if is_file else None
    add = made.extend if file is None else file.add
    if file is not None:
        file.add(file_writer.origin(REDIS_VERSION, int(time.time())))
    for directory, group in zip(directories, groups, strict=True):
        functions = parts.functions and group == FIRST_SHARD_GROUP  # all shards have them
        for record in _records(directory, parts._replace(functions=functions)):
            add(record)
            if len(made) >= PIECE_BYTES:
                yield bytes(made)
                made.clear()
    if file is not None:
        file.end()
    if made:
        yield bytes(made)


def _records(directory: Path, parts: Parts) -> Iterator[bytes]:
    """The records of one shard. Raises StorageError."""
    image = Image(directory)
    try:
        meta = image.meta()
        assert meta is not None
        keyspace = point_of(directory, meta).keyspace
        if parts.functions:
            yield from map(file_writer.library, keyspace.library.functions.values())
        if not parts.keys:
            return
        numbers, has_slots = keyspace.numbers(), keyspace.has_slots
        hidden = frozenset() if keyspace.ownership is None else keyspace.ownership.hidden
        last, graveyard = None, Graveyard()
        for count, (image_key, record) in enumerate(image.items(), 1):
            number = numbers.get(image_key[:4])
            key = key_of(image_key, has_slots=has_slots)
            if number is None or (hidden and (slot_of(image_key) if has_slots else key_slot(key)) in hidden):
                continue  # of a database that was emptied, a receipt, or another shard's
            if number != last:
                yield file_writer.database(number)
                last = number
            value, deadline_ms = codec.decode(record)
            yield file_writer.key(key, deadline_ms, encode(content_of(value)))
            graveyard.retire(value)
            del value
            while graveyard:  # in slices, so that other threads get the interpreter meanwhile
                graveyard.bury(FREED_MEMBERS)
            if count % REST_EVERY == 0:
                time.sleep(REST_SECONDS)
    finally:
        image.close()
