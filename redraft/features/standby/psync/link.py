"""One follower's connection, after the reply to its PSYNC (Redis: replication.c).

```
$<length> CRLF <RDB file>, or with `capa eof`: $EOF:<40 bytes> CRLF <RDB file> <the same bytes>
MULTI <a batch> EXEC, or PING      each byte advances the offset, which the follower reports with REPLCONF ACK
```

Nothing is read or encoded until the connection has taken the previous bytes, so a slow follower needs no more memory.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

import msgspec

from redraft.errors import CommandError
from redraft.features.standby.checkpoints.rdb_records import CHUNK_BYTES, Requirements
from redraft.features.standby.psync.handshake import EOF, Handshake, requirements_of
from redraft.features.standby.psync.histories import MAX_MARKS, Histories, History, Mark
from redraft.features.standby.stream.full_copy import ClusterCheckpoint
from redraft.features.standby.stream.reader import Reader
from redraft.features.standby.stream.records import EffectBatch
from redraft.keyspace.replication import Needs, Position, encode
from redraft.node.base.coroutines import Task, in_steps, is_done_within, sleep
from redraft.node.base.state import ShardState
from redraft.node.connections import NodeConnections
from redraft.node.sessions.session import Session
from redraft.rdb import file_writer
from redraft.rdb.formats import FORMATS
from redraft.resp.parser import pack_large
from redraft.shard.redis_effects import conversion

KEEPALIVE_MS, MAX_POLL_MS = 1000, 50
MULTI, EXEC, PING, GETACK = (pack_large(each.split()) for each in (b"MULTI", b"EXEC", b"PING", b"REPLCONF GETACK *"))
RDB_END_BYTES = 9

decode_position = msgspec.msgpack.Decoder(Position).decode


def _require_full_copy(reason: str) -> None:
    raise CommandError(f"ERR {reason}, so it needs a full copy")


class ReplicaStatus(msgspec.Struct, frozen=True, array_like=True):
    """A follower, for reports."""

    host: str
    port: int
    """The one that it has announced, or 0."""
    state: str
    """As in Redis: wait_bgsave, send_bulk or online."""
    sent_offset: int
    acknowledged_offset: int
    lag_bytes: int
    lag_ms: int
    """It has acknowledged all writes that are older. Before that, the age of the link."""


class Link:
    """Its coroutines raise CommandError."""

    def __init__(
        self,
        node: NodeConnections[ShardState],
        histories: Histories,
        session: Session,
        handshake: Handshake,
        *,
        is_psync: bool,
    ) -> None:
        self._node, self._histories = node, histories
        self.session, self.handshake, self.is_psync = session, handshake, is_psync
        self.state, self._began_ms = "wait_bgsave", node.now_ms
        self.history: History | None = None
        self._reader: Reader | None = None
        self._unacknowledged: deque[Mark] = deque(maxlen=MAX_MARKS)
        self.acknowledged: Mark | None = None
        self._offset = self._sent_ms = self._acknowledgements = 0
        self.wants_acknowledgement = False
        self.copied_bytes = 0
        """The size of the keys that it has been sent in its snapshot."""
        self.refused = Requirements()
        """Those of the data that it could not be sent."""

    @property
    def address(self) -> str:
        host, port = self.handshake.host, self.handshake.port
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

    def status(self) -> ReplicaStatus:
        mark, unread_bytes = self.acknowledged, 0 if self._reader is None else self._reader.lag_bytes
        offset, complete_ms = (mark.offset, decode_position(mark.position).complete_ms) if mark else (0, self._began_ms)
        sent_bytes = self._offset - (offset or (self.history.first_offset if self.history else 0))
        lags = unread_bytes + sent_bytes, max(0, self._node.now_ms - complete_ms)
        return ReplicaStatus(self.handshake.host, self.handshake.port, self.state, self._offset, offset, *lags)

    def acknowledge(self, offset: int) -> None:
        """Handle REPLCONF ACK."""
        self._acknowledgements += 1
        while self.state == "online" and self._unacknowledged and self._unacknowledged[0].offset <= offset:
            self.acknowledged = self._unacknowledged.popleft()

    def require(self, needed: Requirements) -> None:
        """Raise CommandError unless the follower can hold some data."""
        self.refused = needed
        self.handshake.require(self._node.settings, needed)
        self.refused = Requirements()

    def fits(self, history: History) -> bool:
        """Whether the follower has proved to support all that the current settings allow."""
        settings = self._node.settings
        return not self.handshake.is_server or (
            history.databases >= settings.databases and history.rdb_format == self.handshake.rdb_format(settings).name
        )

    def attach(self, history: History, reader: Reader, mark: Mark) -> None:
        """Set where the stream will begin."""
        self.history, self._reader, self._offset = history, reader, mark.offset
        self._unacknowledged.append(mark)

    # Output.

    def write(self, data: bytes) -> None:
        """Queue some bytes."""
        self.session.answer_encoded(data)
        self._node.registry.outgoing[self.session], self._sent_ms = None, self._node.monotonic_ms()

    async def send(self, data: bytes) -> None:
        """Wait until the connection has taken some bytes."""
        for start in range(0, len(data), CHUNK_BYTES):
            self.write(data[start : start + CHUNK_BYTES])
            await self._wait(lambda: not self._unsent_bytes())

    def _unsent_bytes(self) -> int:
        session = self.session
        return session.pending_reply_bytes() + (0 if session.transport is None else int(session.transport.unsent_bytes))

    def _running_ms(self) -> int:
        return self._node.running.now_ns() // 1_000_000

    def _check_timeout(self, since_ms: int, problem: str) -> None:
        if self._running_ms() > since_ms + (seconds := self._node.settings.repl_timeout) * 1000:
            raise CommandError(f"ERR {problem} for {seconds} s (repl-timeout)")

    async def _wait(self, is_done: Callable[[], bool]) -> None:
        """A follower that loads its snapshot reads nothing, but sends newlines."""
        pause_ms, signs, since_ms = 0, (-1, -1), 0
        while not is_done():
            if signs != (signs := (self._unsent_bytes(), self.session.last_active_ms)):
                since_ms = self._running_ms()
            self._check_timeout(since_ms, "it has neither read nor sent anything")
            if self._reader is not None:
                self._reader.announce()
            await sleep(self._node, pause_ms)
            pause_ms = min(2 * pause_ms + 1, MAX_POLL_MS)

    async def with_newlines[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Keep the follower waiting for its reply or snapshot."""
        task = Task(self._node, coroutine)
        try:
            while not await is_done_within(self._node, KEEPALIVE_MS, task):
                self.write(b"\n")
            return await task
        finally:
            task.cancel()

    async def send_snapshot(self, history: History, checkpoint: ClusterCheckpoint) -> None:
        """Send the RDB file, and wait until the stream may follow."""
        parts, rdb_format, buffer = self.handshake.parts, FORMATS[history.rdb_format], bytearray()
        file = file_writer.FileWriter(buffer.extend, rdb_format)
        file.add(file_writer.origin(rdb_format, self._node.now_ms // 1000))
        file.add(b"".join(map(file_writer.library, checkpoint.functions.values())) if parts.functions else b"")
        if self.handshake.is_server:  # with fewer it fails now, instead of ignoring a SELECT and mixing two databases
            file.add(file_writer.database(history.databases - 1))
        marker = self._node.random.randbytes(20).hex().encode() if EOF in self.handshake.capabilities else b""
        if marker:
            self.write(b"$EOF:%s\r\n" % marker)
        else:
            size_bytes = await self.with_newlines(checkpoint.size_bytes(rdb_format.name)) if parts.keys else 0
            self.write(b"$%d\r\n" % (len(buffer) + size_bytes + RDB_END_BYTES))
        self.state = "send_bulk"
        while parts.keys and (chunks := await checkpoint.read(rdb_format.name)):
            file.add(b"".join(chunks))
            await self.send(bytes(buffer))
            self.copied_bytes += len(buffer)
            buffer.clear()
        checkpoint.close()
        file.end()
        self.state, self._acknowledgements = "online", 0
        await self.send(bytes(buffer) + marker)
        if marker:  # it finds the marker only at the end of its input
            await self._wait(lambda: self._acknowledgements > 0)

    async def stream(self, on_following: Callable[[], None]) -> None:
        """Send batches until an error. `on_following` is called repeatedly once the follower has an offset."""
        node, reader, history = self._node, self._reader, self.history
        assert reader is not None
        assert history is not None
        self.state, position, active_ms = "online", reader.position, self.session.last_active_ms
        heard_ms = advanced_ms = self._running_ms()
        reading = Task(node, self._next(history, reader))
        try:
            while True:
                if self.is_psync and self.acknowledged is not None:
                    on_following()
                if await is_done_within(node, KEEPALIVE_MS, reading):
                    batch, data = await reading
                    if data:
                        await self._extend(history, data, batch.position)
                    if data or batch.position != position or reader.has_reached_leaders:
                        position, advanced_ms = batch.position, self._running_ms()
                    reading = Task(node, self._next(history, reader))
                await self._keep_alive(history, position)
                if active_ms != (active_ms := self.session.last_active_ms) or not self.is_psync:
                    heard_ms = self._running_ms()
                self._check_timeout(heard_ms, "it has acknowledged nothing")
                if not reader.awaits_gap:  # it ends by itself, and a new link would begin that wait again
                    self._check_timeout(advanced_ms, "this node has not reached the leaders of all shards")
        finally:
            reading.cancel()

    async def _next(self, history: History, reader: Reader) -> tuple[EffectBatch, bytes]:
        try:
            commands = (batch := await reader.read()).commands
            if not self.fits(history):
                raise CommandError("ERR databases or repl-format has changed, so it needs a full copy")
            self.require(needed := requirements_of(batch.needs))
            if batch.needs & Needs.REDIS_JSON.value and self.handshake.valkey_major:
                raise CommandError("ERR Valkey lacks JSON.MERGE and JSON.NUMPOWBY, so it needs a full copy")
            if batch.needs & Needs.TRANSLATION.value:
                features = needed.features | FORMATS[history.rdb_format].features
                rdb_format = self.handshake.rdb_format(self._node.settings, features)
                is_short = rdb_format.needs_short_back_lengths and self.handshake.is_server
                steps = conversion(commands, rdb_format, short_back_lengths=is_short, on_inexact=_require_full_copy)
                commands = await in_steps(self._node, steps)
        except CommandError:
            self._histories.forget(history)
            raise
        return batch, commands and b"".join((MULTI, commands, EXEC))

    async def _keep_alive(self, history: History, position: Position) -> None:
        asks, self.wants_acknowledgement = self.wants_acknowledgement, False
        if asks or self._node.monotonic_ms() >= self._sent_ms + KEEPALIVE_MS:
            await self._extend(history, PING, position)
        if asks:  # the answer has the offset before the question
            await self._extend(history, GETACK, position)

    async def _extend(self, history: History, data: bytes, position: Position) -> None:
        self._offset += len(data)
        self._unacknowledged.append(mark := Mark(self._offset, encode(position)))
        if self.is_psync:
            self._histories.extend(history, data, mark)
            await sleep(self._node, 0)  # the mark leaves first, in case this process is killed
        await self.send(data)
        if not self.is_psync:
            self.acknowledge(mark.offset)
