"""Runs each MIGRATE as a task that is a client of both this node and the target (`node.sessions.migrate_request`).

Redis blocks during MIGRATE; redraft does not, so keys can change meanwhile. They are watched, dumped, restored on the
target and then deleted in a transaction. If a key changed, the transaction aborts and the new values are sent. WATCH
misses changes to consumer groups, so the transaction dumps streams again, and changed ones are resent.

A key thus ends up on the target with its latest value, or stays here, or, after a node or network failure, both. A key
deleted here after reaching the target stays there: the deletion could come from another MIGRATE.

As in Redis, connections to targets are cached, since many tools call MIGRATE once per key.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import trio

from redraft.commands.dump import WRONG_SEAL
from redraft.commands.errors import READ_ONLY
from redraft.common.addresses import join_address
from redraft.errors import CommandError
from redraft.node.sessions.migrate_request import (
    CONNECTING,
    IO_ERROR,
    MIGRATE_CLIENT_ADDRESS,
    REFUSED,
    WRITING,
    Migration,
)
from redraft.rdb.payload import for_valkey
from redraft.rdb.types import STREAM_VERSIONS, WITH_FIELD_TTLS
from redraft.resp.client import ErrorReply
from redraft.resp.reply import OK, Status
from redraft.server.loop.reactor import Reactor
from redraft.server.net.resp_client import Client, StepError, Words, connect_in_process
from redraft.server.net.stream import connect

IDLE_SECONDS = 10.0
"""Idle timeout of a cached connection."""
MAX_CONCURRENT = 16
"""Maximum concurrent MIGRATE calls; the rest are queued."""
BATCH_KEYS = 500
"""Keys that are read, sent and deleted together."""
ATTEMPTS = 10
"""Maximum attempts when keys change during the transfer."""
KEEP_CHANGING = "ERR the keys kept changing during MIGRATE: they are still here, and the target has an older copy"
_NO_KEY = Status(b"NOKEY")


class ConnectionCache:
    """A cache of idle connections to MIGRATE targets."""

    def __init__(self) -> None:
        self._idle: dict[tuple[str, int], list[Client]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._idle.values()))

    def keep(self, address: tuple[str, int], client: Client) -> None:
        """Return an idle connection to the cache."""
        client.idle_since = trio.current_time()
        self._idle.setdefault(address, []).append(client)

    def maybe_take(self, address: tuple[str, int]) -> Client | None:
        """Take the most recently used connection to an address, if any."""
        clients = self._idle.get(address)
        return clients.pop() if clients else None

    def close_idle(self) -> None:
        """Close the connections that have exceeded the idle timeout."""
        oldest = trio.current_time() - IDLE_SECONDS
        for address, clients in list(self._idle.items()):
            while clients and clients[0].idle_since < oldest:
                clients.pop(0).close()
            if not clients:
                del self._idle[address]


class MigrateRunner:
    """Moves keys to other servers."""

    def __init__(self, reactor: Reactor, start: Callable[[Callable[[], Awaitable[None]]], None]) -> None:
        """`start` spawns a background task."""
        self._reactor = reactor
        self._start = start
        self._semaphore = trio.Semaphore(MAX_CONCURRENT)
        self.cache = ConnectionCache()

    @property
    def cached_connections(self) -> int:
        """The number of cached connections."""
        return len(self.cache)

    def begin(self, migration: Migration, done: Callable[[Any], None]) -> None:
        """Move keys; `done` is called with the reply later."""
        self._start(partial(self._run, migration, done))

    async def _run(self, migration: Migration, done: Callable[[Any], None]) -> None:
        async with self._semaphore:
            try:
                reply = await self._migrate(migration)
            except CommandError as error:
                reply = error.as_reply()
            except StepError as error:
                reply = CommandError(IO_ERROR.format(step=error.step))
        done(reply)
        self._reactor.wake()

    async def _migrate(self, migration: Migration) -> Any:
        """Migrate all keys and return the reply. Raises CommandError, StepError."""
        try:
            stream = connect_in_process(self._reactor.acceptor, MIGRATE_CLIENT_ADDRESS)
        except OSError as error:
            raise StepError(CONNECTING) from error
        async with stream:
            own = Client(stream)
            await _ask(own, [(b"SELECT", b"%d" % migration.source)])
            found, refusals = 0, []
            for begin in range(0, len(migration.keys), BATCH_KEYS):
                moved, refused = await self._move(own, migration, migration.keys[begin : begin + BATCH_KEYS])
                found += moved
                refusals += refused
        if refusals:
            raise CommandError(REFUSED.format(error=refusals[0]))
        return OK if found else _NO_KEY

    async def _move(self, own: Client, migration: Migration, keys: list[bytes]) -> tuple[int, list[ErrorReply]]:
        """Migrate one batch. Return the number of keys found and the target's errors. Raises CommandError,
        StepError."""
        found, refusals = 0, []
        for attempt in range(ATTEMPTS):
            if not migration.copies:
                await _ask(own, [(b"WATCH", *keys)])
            read = await _ask(own, [words for key in keys for words in ((b"DUMP", key), (b"PTTL", key))])
            restores: dict[bytes, Words] = {}
            for key, payload, ttl_ms in zip(keys, read[::2], read[1::2], strict=True):
                if payload is not None and ttl_ms != -2:
                    restores[key] = (b"RESTORE", key, b"%d" % (0 if ttl_ms == -1 else max(1, ttl_ms)), payload)
            if not attempt:
                found = len(restores)
            if not restores:
                break
            option = (b"REPLACE",) if migration.replaces or attempt else ()
            replies = await self._send(migration, [(*words, *option) for words in restores.values()])
            refusals += [reply for reply in replies if isinstance(reply, ErrorReply)]
            keys = [key for key, reply in zip(restores, replies, strict=True) if not isinstance(reply, ErrorReply)]
            if migration.copies or not keys:
                break
            streams = [key for key in keys if restores[key][3][0] in STREAM_VERSIONS]
            reads = [(b"DUMP", key) for key in streams]
            try:
                last = (await _ask(own, [(b"MULTI",), *reads, (b"DEL", *keys), (b"EXEC",)]))[-1]
            except CommandError as error:  # the cluster may have been fenced meanwhile
                raise CommandError(READ_ONLY if error.text.endswith(READ_ONLY) else error.text) from None
            if last is not None:
                if isinstance(last[-1], ErrorReply):
                    raise CommandError(str(last[-1]))
                pairs = zip(streams, last[:-1], strict=True)
                late = [(*restores[key][:3], payload) for key, payload in pairs if payload != restores[key][3]]
                return found, refusals + (await self._resend_streams(own, migration, late) if late else [])
        else:
            raise CommandError(KEEP_CHANGING)
        if not migration.copies:
            await _ask(own, [(b"UNWATCH",)])
        return found, refusals

    async def _resend_streams(self, own: Client, migration: Migration, restores: list[Words]) -> list[ErrorReply]:
        """Resend streams that changed just before their deletion, restoring them locally on failure.

        Return the target's errors. Raises CommandError, StepError.
        """
        back = restores
        try:
            replies = await self._send(migration, [(*words, b"REPLACE") for words in restores])
            back = [words for words, reply in zip(restores, replies, strict=True) if isinstance(reply, ErrorReply)]
            return [reply for reply in replies if isinstance(reply, ErrorReply)]
        finally:
            if back:
                await _ask(own, back)

    async def _send(self, migration: Migration, restores: list[Words]) -> list[Any]:
        """Send RESTORE commands to the target and return its replies. Raises CommandError, StepError."""
        client = self.cache.maybe_take((migration.host, migration.port))
        if client is not None:
            try:
                return await self._send_on(client, migration, restores)
            except StepError as error:
                if error.timed_out:
                    raise
                # The target closed the cached connection; reconnect.
        return await self._send_on(await self._connect(migration), migration, restores)

    async def _send_on(self, client: Client, migration: Migration, restores: list[Words]) -> list[Any]:
        client.timeout_seconds = migration.timeout_ms / 1000
        is_reusable = False
        try:
            first = [(b"AUTH", *migration.credentials)] if migration.credentials else []
            if client.database != migration.destination:
                first.append((b"SELECT", b"%d" % migration.destination))
            for reply in await client.ask(first):
                if isinstance(reply, ErrorReply):
                    raise CommandError(REFUSED.format(error=reply))
            client.database = migration.destination
            replies = await _restore(client, restores)
            is_reusable = True
            return replies
        finally:
            if is_reusable:
                self.cache.keep((migration.host, migration.port), client)
            else:
                client.close()

    async def _connect(self, migration: Migration) -> Client:
        if not migration.port:
            raise StepError(WRITING)
        address = join_address(migration.host, migration.port)
        try:
            with trio.fail_after(migration.timeout_ms / 1000):
                return Client(await connect(address, self._reactor.peer_context()))
        except (socket.gaierror, trio.TooSlowError) as error:
            raise StepError(CONNECTING) from error
        except OSError as error:
            raise StepError(WRITING) from error


async def _restore(target: Client, restores: list[Words]) -> list[Any]:
    """Send RESTORE commands. If the target rejects Redis's encoding of field TTLs, try Valkey's. Raises StepError."""
    replies = await target.ask(restores)
    rejected = {
        at: words
        for at, (words, reply) in enumerate(zip(restores, replies, strict=True))
        if isinstance(reply, ErrorReply) and str(reply) == WRONG_SEAL and words[3][0] in WITH_FIELD_TTLS
    }
    if rejected:
        converted = await trio.to_thread.run_sync(
            lambda: [(*words[:3], for_valkey(words[3]), *words[4:]) for words in rejected.values()]
        )
        for at, reply in zip(rejected, await target.ask(converted), strict=True):
            replies[at] = reply
    return replies


async def _ask(own: Client, commands: Sequence[Words]) -> list[Any]:
    """Run commands on this node. Raises CommandError on an error reply, such as MOVED, or a disconnect."""
    try:
        replies = await own.ask(commands)
    except StepError as error:
        raise CommandError("ERR the internal connection used by MIGRATE was closed") from error
    for reply in replies:
        if isinstance(reply, ErrorReply):
            raise CommandError(str(reply))
    return replies
