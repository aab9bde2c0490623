"""Implements `redraft.http.view.NodeView`, the HTTP application's interface to the node.

Commands take the normal client path, over a pool of in-process connections (`resp_client.connect_in_process`). A
connection that failed, or was abandoned with replies pending, is not reused.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from heapq import nlargest
from typing import Any

import trio

from redraft.common.addresses import is_wildcard
from redraft.common.metric import Family, Series
from redraft.errors import CommandError, reason_of
from redraft.http.view import UnavailableError
from redraft.node.admission.redirect import host_and_port
from redraft.node.clients.hello import check_credentials
from redraft.node.node import Node
from redraft.node.stats.acl_log import Denial
from redraft.node.status.history import INTERVAL_SECONDS, History
from redraft.node.status.metrics import scrape
from redraft.node.status.readiness import troubles, why_not_ready
from redraft.node.transport.handshake import HandshakeError
from redraft.resp.client import ErrorReply
from redraft.server.loop.peer_dialer import ask
from redraft.server.loop.reactor import Reactor
from redraft.server.net.connection import is_protected_from
from redraft.server.net.resp_client import Client, StepError, Words, connect_in_process
from redraft.server.net.stream import connect
from redraft.slots import key_slot

log = logging.getLogger("redraft.http")

MAX_CONCURRENT = 16
"""Maximum concurrent requests to the node; the rest are queued."""
REPLY_TIMEOUT_SECONDS = 20.0
"""Command timeout. A node without a leader returns an error sooner."""
MAX_BODY_BYTES = 16 << 20
"""Maximum body size. A value is copied several times, so a larger one would block the event loop for too long."""
NAME = "http"
"""The address of these connections in CLIENT LIST."""


class NodeView:
    """Gives the HTTP application access to a node."""

    def __init__(self, node: Node, reactor: Reactor) -> None:
        self._node = node
        self._reactor = reactor
        self._semaphore = trio.Semaphore(MAX_CONCURRENT)
        self._idle: list[Client] = []
        self._history = History(node)

    @property
    def max_body_bytes(self) -> int:
        """The maximum request body size."""
        return min(MAX_BODY_BYTES, self._node.settings.proto_max_bulk_len)

    def is_protected(self) -> bool:
        """Whether the node is in protected mode, and has no password."""
        return self.is_protected_from("")

    def is_protected_from(self, host: str) -> bool:
        """Whether protected mode keeps out clients from this host."""
        return is_protected_from(self._node.settings, host)

    def authenticate(self, user: bytes, password: bytes, client: str) -> bool:
        """Check a user's credentials, recording failed attempts in ACL LOG."""
        node = self._node
        try:
            check_credentials(node.settings, user, password)
        except CommandError:
            if password:
                refusal = Denial("auth", "toplevel", NAME, user, f"addr={client}", node.steady_ms)
                node.recorder.acl_log.add(refusal)
            return False
        return True

    def why_not_ready(self) -> str:
        """Return the reason why the node is not ready, or an empty string if it is."""
        return why_not_ready(self._node)

    def troubles(self) -> Sequence[str]:
        """List the problems that need an operator's attention."""
        return troubles(self._node)

    def recent_clients(self, most: int) -> Sequence[int]:
        """The ids of the most recently active clients, without other nodes and this view's own connections."""
        clients = self._node.registry.clients.values()
        found = [each for each in clients if each.link is None and each.address != NAME]
        return [each.id for each in nlargest(most, found, key=lambda each: each.last_active_ms)]

    def history(self) -> Sequence[Series]:
        """Return the last hour of statistics."""
        return self._history.series()

    async def sample_history(self) -> None:
        """Sample statistics for `history` until cancelled."""
        while True:
            await trio.sleep(INTERVAL_SECONDS)
            self._history.sample()

    def scrape(self) -> Iterator[Family | None]:
        """Yield all metrics; see `redraft.node.status.metrics`."""
        return scrape(self._node)

    def leader_host(self, key: bytes) -> str:
        """Return the host of the key's leader, or an empty string if it is this host, whose nodes differ only by
        port."""
        node = self._node
        leader = node.shards[node.slot_map.owners[key_slot(key)]].redirect.leader()
        host, _ = host_and_port(node.members.address(leader))
        return host if host != host_and_port(node.members.address(node.id))[0] else ""

    async def ask(self, *commands: Words) -> list[Any]:
        """Run commands on one pooled connection and return the replies. Raises UnavailableError."""
        return await self._ask(commands, pooled=True)

    async def execute_isolated(self, *commands: Words) -> list[Any]:
        """Like `ask`, on a connection that is used for these commands only. Raises UnavailableError."""
        return await self._ask(commands, pooled=False)

    async def _ask(self, commands: Sequence[Words], *, pooled: bool) -> list[Any]:
        async with self._semaphore:
            client = None
            try:
                client = await (self._take() if pooled else self._connect())
                replies = await client.ask(commands)
            except StepError as error:
                text = "in time" if error.timed_out else "before closing the connection"
                raise UnavailableError(f"the node did not answer {text}; a write may have been applied") from error
            except OSError as error:
                raise UnavailableError(f"cannot open a connection to the node: {error.strerror}") from error
            else:
                if pooled:
                    self._idle.append(client)
                    client = None
                return replies
            finally:
                if client is not None:
                    client.close()

    async def _take(self) -> Client:
        """Take an idle connection from the pool, or open one. Raises StepError, OSError."""
        while self._idle:
            client = self._idle.pop()
            if client.is_open():
                return client
            client.close()
        return await self._connect()

    async def _connect(self) -> Client:
        """Open an in-process RESP3 connection. Raises StepError, OSError."""
        client = Client(connect_in_process(self._reactor.acceptor, NAME), REPLY_TIMEOUT_SECONDS)
        (greeting,) = await client.ask([(b"HELLO", b"3")])
        if isinstance(greeting, ErrorReply):
            client.close()
            raise UnavailableError(str(greeting))
        return client

    async def invite(self, address: str) -> str:
        """Ask a node started with `await-cluster` to join. Return an error message, or an empty string on success."""
        password = self._node.settings.requirepass
        here = self._node.members.address(self._node.id)
        if not here or is_wildcard(here):
            return "this node has no address that peers can connect to: start it with --announce-address HOST:PORT"
        try:
            with trio.fail_after(REPLY_TIMEOUT_SECONDS):
                async with await connect(address, self._reactor.peer_context()) as stream:
                    if password:
                        await ask(stream, b"AUTH", password)
                    await ask(stream, b"REDRAFT", b"INVITE", here.encode())
        except (OSError, ValueError, HandshakeError) as error:
            return f"could not add {address}: {reason_of(error)}"
        except trio.TooSlowError:
            return f"{address} did not answer in time"
        return ""

    async def yield_to_loop(self, seconds: float = 0) -> None:
        """Yield to the event loop, optionally sleeping for `seconds`."""
        await trio.sleep(seconds)

    def close(self) -> None:
        """Close the pooled connections."""
        while self._idle:
            self._idle.pop().close()
