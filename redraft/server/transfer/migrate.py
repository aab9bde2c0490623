"""MIGRATE's carrier: one task for each call, a client both of this node and of the target (see `node.clients.migrate_request`).

Redis stands still while it moves keys. A node must not, so keys may be changed meanwhile. They are watched before they
are read, and deleted in a transaction once the target has them: if one was changed in between, that deletes nothing,
and the new values are sent in place of the old ones. WATCH does not see what becomes of a stream's groups: so the
transaction reads each stream once more, and what has changed follows it. So a key is at the target as it was last, or
still here, or (if a node or the network fails in the midst) both. A key that a client deletes here after the target has
it lives on there: it could as well have been moved away by another MIGRATE, and must not be lost.

Connections to targets are kept for a while, as in Redis: many tools call MIGRATE for each key.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import trio

from redraft.errors import CommandError
from redraft.node.clients.migrate_request import CARRIER_ADDRESS, CONNECTING, IO_ERROR, REFUSED, WRITING, Migration
from redraft.rdb.types import STREAM_LISTPACKS_2
from redraft.resp.client import ErrorReply
from redraft.resp.reply import OK, Status
from redraft.server.loop.reactor import Reactor
from redraft.server.net.resp_client import Client, StepError, Words, connect_within
from redraft.server.net.stream import connect

KEPT_SECONDS = 10.0
"""How long a connection is kept that nobody uses."""
MOST_AT_ONCE = 16
"""How many migrations run at once; others wait for their turn."""
KEYS_AT_ONCE = 500
"""Keys that are read, sent and deleted together."""
ATTEMPTS = 10
"""How often it tries to move keys that are changed meanwhile."""
KEEP_CHANGING = "ERR the keys are changed all the time: the target has them as of a moment ago, and they are still here"
_NO_KEY = Status(b"NOKEY")


class KeptClients:
    """Connections to targets that are kept for the next migration."""

    def __init__(self) -> None:
        self._kept: dict[tuple[str, int], list[Client]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._kept.values()))

    def keep(self, place: tuple[str, int], client: Client) -> None:
        """Keep a connection that nobody uses at present."""
        client.idle_since = trio.current_time()
        self._kept.setdefault(place, []).append(client)

    def maybe_take(self, place: tuple[str, int]) -> Client | None:
        """The connection that was used last, if there is one to that place."""
        clients = self._kept.get(place)
        return clients.pop() if clients else None

    def close_idle(self) -> None:
        """Hang up where nothing was moved to for a while."""
        oldest = trio.current_time() - KEPT_SECONDS
        for place, clients in list(self._kept.items()):
            while clients and clients[0].idle_since < oldest:
                clients.pop(0).close()
            if not clients:
                del self._kept[place]


class Migrations:
    """Moves keys to other servers."""

    def __init__(self, reactor: Reactor, start: Callable[[Callable[[], Awaitable[None]]], None]) -> None:
        """`start` begins a task."""
        self._reactor = reactor
        self._start = start
        self._turns = trio.Semaphore(MOST_AT_ONCE)
        self.kept = KeptClients()

    @property
    def cached_connections(self) -> int:
        """Connections that are kept for a next time."""
        return len(self.kept)

    def begin(self, migration: Migration, done: Callable[[Any], None]) -> None:
        """Move keys; `done` is called with the reply later."""
        self._start(partial(self._run, migration, done))

    async def _run(self, migration: Migration, done: Callable[[Any], None]) -> None:
        async with self._turns:
            try:
                reply = await self._migrate(migration)
            except CommandError as error:
                reply = error
            except StepError as error:
                reply = CommandError(IO_ERROR.format(step=error.step))
        done(reply)
        self._reactor.wake()

    async def _migrate(self, migration: Migration) -> Any:
        """Move all keys; the reply. Raises CommandError, StepError."""
        async with connect_within(self._reactor.acceptor, CARRIER_ADDRESS) as stream:
            own = Client(stream)
            await _ask(own, [(b"SELECT", b"%d" % migration.source)])
            found, refusals = 0, []
            for begin in range(0, len(migration.keys), KEYS_AT_ONCE):
                moved, refused = await self._move(own, migration, migration.keys[begin : begin + KEYS_AT_ONCE])
                found += moved
                refusals += refused
        if refusals:
            raise CommandError(REFUSED.format(error=refusals[0]))
        return OK if found else _NO_KEY

    async def _move(self, own: Client, migration: Migration, keys: list[bytes]) -> tuple[int, list[ErrorReply]]:
        """Move some keys: how many there were, and what the target refused. Raises CommandError, StepError."""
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
            replies = await self._bring(migration, [(*words, *option) for words in restores.values()])
            refusals += [reply for reply in replies if isinstance(reply, ErrorReply)]
            keys = [key for key, reply in zip(restores, replies, strict=True) if not isinstance(reply, ErrorReply)]
            if migration.copies or not keys:
                break
            streams = [key for key in keys if restores[key][3][0] == STREAM_LISTPACKS_2]
            reads = [(b"DUMP", key) for key in streams]
            last = (await _ask(own, [(b"MULTI",), *reads, (b"DEL", *keys), (b"EXEC",)]))[-1]
            if last is not None:
                pairs = zip(streams, last[:-1], strict=True)
                late = [(*restores[key][:3], payload) for key, payload in pairs if payload != restores[key][3]]
                return found, refusals + (await self._bring_late(own, migration, late) if late else [])
        else:
            raise CommandError(KEEP_CHANGING)
        if not migration.copies:
            await _ask(own, [(b"UNWATCH",)])
        return found, refusals

    async def _bring_late(self, own: Client, migration: Migration, restores: list[Words]) -> list[ErrorReply]:
        """Bring streams again as they were when they were deleted here, or put them back; what the target refused.
        Raises CommandError, StepError."""
        back = restores
        try:
            replies = await self._bring(migration, [(*words, b"REPLACE") for words in restores])
            back = [words for words, reply in zip(restores, replies, strict=True) if isinstance(reply, ErrorReply)]
            return [reply for reply in replies if isinstance(reply, ErrorReply)]
        finally:
            if back:
                await _ask(own, back)

    async def _bring(self, migration: Migration, restores: list[Words]) -> list[Any]:
        """Have the target restore keys; its replies. Raises CommandError, StepError."""
        client = self.kept.maybe_take((migration.host, migration.port))
        if client is not None:
            try:
                return await self._bring_by(client, migration, restores)
            except StepError as error:
                if error.timed_out:
                    raise
                # The target has closed it meanwhile.
        return await self._bring_by(await self._connect(migration), migration, restores)

    async def _bring_by(self, client: Client, migration: Migration, restores: list[Words]) -> list[Any]:
        client.timeout_seconds = migration.timeout_ms / 1000
        is_well = False
        try:
            first = [(b"AUTH", *migration.credentials)] if migration.credentials else []
            if client.database != migration.destination:
                first.append((b"SELECT", b"%d" % migration.destination))
            for reply in await client.ask(first):
                if isinstance(reply, ErrorReply):
                    raise CommandError(REFUSED.format(error=reply))
            client.database = migration.destination
            replies = await client.ask(restores)
            is_well = True
            return replies
        finally:
            if is_well:
                self.kept.keep((migration.host, migration.port), client)
            else:
                client.close()

    async def _connect(self, migration: Migration) -> Client:
        if not migration.port:
            raise StepError(WRITING)
        host = f"[{migration.host}]" if ":" in migration.host else migration.host
        try:
            with trio.fail_after(migration.timeout_ms / 1000):
                return Client(await connect(f"{host}:{migration.port}", self._reactor.peer_context()))
        except (socket.gaierror, UnicodeError, trio.TooSlowError) as error:
            raise StepError(CONNECTING) from error
        except OSError as error:
            raise StepError(WRITING) from error


async def _ask(own: Client, commands: Sequence[Words]) -> list[Any]:
    """Ask this node. Raises CommandError with what it refuses (MOVED, for one), and if it hangs up."""
    try:
        replies = await own.ask(commands)
    except StepError as error:
        raise CommandError("ERR the connection by which this node moves keys was closed") from error
    for reply in replies:
        if isinstance(reply, ErrorReply):
            raise CommandError(str(reply))
    return replies
