"""The node as its HTTP side sees it: implements `redraft.http.view.NodeView`.

Commands go the road of all clients: there are some connections to this very node (`clients.connect_within`), and each
request borrows one. One that failed, or that was left while replies were still to come, is not used again.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from heapq import nlargest
from typing import Any

import trio

from redraft.common.addresses import is_anywhere
from redraft.common.metric import Family, Series
from redraft.errors import CommandError, reason_of
from redraft.http.view import UnavailableError
from redraft.node.admission.redirect import host_and_port
from redraft.node.clients.hello import check_credentials
from redraft.node.node import Node
from redraft.node.stats.acl_log import Refusal
from redraft.node.status.history import INTERVAL_SECONDS, History
from redraft.node.status.metrics import scrape
from redraft.node.status.readiness import troubles, why_not_ready
from redraft.node.transport.handshake import GreetingError
from redraft.resp.client import ErrorReply
from redraft.server.loop.peer_dialer import ask
from redraft.server.loop.reactor import Reactor
from redraft.server.net.connection import is_protected_from
from redraft.server.net.resp_client import Client, StepError, Words, connect_within
from redraft.server.net.stream import connect
from redraft.slots import key_slot

log = logging.getLogger("redraft.http")

MOST_AT_ONCE = 16
"""Requests that are with the node at once; others wait for their turn."""
ANSWER_SECONDS = 20.0
"""How long the node may take for a command. A node without a leader answers with an error before that."""
MOST_BODY_BYTES = 16 << 20
"""A larger value takes the node's thread for too long in one piece: it is copied several times on its way."""
NAME = "http"
"""The address of these connections in CLIENT LIST."""


class NodeView:
    """One node, for HTTP."""

    def __init__(self, node: Node, reactor: Reactor) -> None:
        self._node = node
        self._reactor = reactor
        self._turns = trio.Semaphore(MOST_AT_ONCE)
        self._idle: list[Client] = []
        self._history = History(node)

    @property
    def most_body_bytes(self) -> int:
        """How many bytes a body may have."""
        return min(MOST_BODY_BYTES, self._node.settings.proto_max_bulk_len)

    def is_protected(self) -> bool:
        """Whether the node is in protected mode, and has no password."""
        return self.is_protected_from("")

    def is_protected_from(self, host: str) -> bool:
        """Whether protected mode keeps out clients from this host."""
        return is_protected_from(self._node.settings, host)

    def lets_in(self, user: bytes, password: bytes, client: str) -> bool:
        """Whether these are the credentials of a user; failed attempts are recorded in ACL LOG."""
        node = self._node
        try:
            check_credentials(node.settings, user, password)
        except CommandError:
            if password:
                refusal = Refusal("auth", "toplevel", NAME, user, f"addr={client}", node.steady_ms)
                node.observer.access_log.add(refusal)
            return False
        return True

    def why_not_ready(self) -> str:
        """Why clients should go to another node for now; empty if they should not."""
        return why_not_ready(self._node)

    def troubles(self) -> Sequence[str]:
        """What an operator should look at."""
        return troubles(self._node)

    def recent_clients(self, most: int) -> Sequence[int]:
        """The ids of the most recently active clients, without other nodes and this view's own connections."""
        clients = self._node.desk.clients.values()
        found = [each for each in clients if each.link is None and each.address != NAME]
        return [each.id for each in nlargest(most, found, key=lambda each: each.last_active_ms)]

    def history(self) -> Sequence[Series]:
        """The last hour of the node."""
        return self._history.series()

    async def remember(self) -> None:
        """Record the node's figures for `history` as time passes."""
        while True:
            await trio.sleep(INTERVAL_SECONDS)
            self._history.sample()

    def scrape(self) -> Iterator[Family | None]:
        """All metrics, as `redraft.node.status.metrics` reads them."""
        return scrape(self._node)

    def leading_host(self, key: bytes) -> str:
        """Where a key's shard is led, if on another machine; else empty, as nodes of one machine differ in port."""
        node = self._node
        leader = node.sides[node.slot_map.owners[key_slot(key)]].redirect.leader()
        host, _ = host_and_port(node.members.address(leader))
        return host if host != host_and_port(node.members.address(node.id))[0] else ""

    async def ask(self, *commands: Words) -> list[Any]:
        """Send commands as one client; their replies. Raises UnavailableError."""
        return await self._ask(commands, keeps=True)

    async def ask_alone(self, *commands: Words) -> list[Any]:
        """Like `ask`, on a connection that is used for these commands only. Raises UnavailableError."""
        return await self._ask(commands, keeps=False)

    async def _ask(self, commands: Sequence[Words], *, keeps: bool) -> list[Any]:
        async with self._turns:
            client = None
            try:
                client = await (self._take() if keeps else self._connect())
                replies = await client.ask(commands)
            except StepError as error:
                text = "in time" if error.timed_out else "this request: it hung up"
                raise UnavailableError(f"the node did not answer {text}; a write may have been applied") from error
            except OSError as error:
                raise UnavailableError(f"the node takes no more connections now: {error.strerror}") from error
            else:
                if keeps:
                    self._idle.append(client)
                    client = None
                return replies
            finally:
                if client is not None:
                    client.close()

    async def _take(self) -> Client:
        """A connection that nobody uses. Raises StepError, OSError."""
        while self._idle:
            client = self._idle.pop()
            if client.is_open():
                return client
            client.close()
        return await self._connect()

    async def _connect(self) -> Client:
        """A new connection. Raises StepError, OSError."""
        client = Client(connect_within(self._reactor.acceptor, NAME), ANSWER_SECONDS)
        (greeting,) = await client.ask([(b"HELLO", b"3")])
        if isinstance(greeting, ErrorReply):
            client.close()
            raise UnavailableError(str(greeting))
        return client

    async def invite(self, address: str) -> str:
        """Ask a node that waits for a cluster (`await-cluster`) to join; return why it does not, or an empty string."""
        password = self._node.settings.requirepass
        here = self._node.members.address(self._node.id)
        if not here or is_anywhere(here):
            return "this node has no address that others reach it at: start it with --announce-address HOST:PORT"
        try:
            with trio.fail_after(ANSWER_SECONDS):
                async with await connect(address, self._reactor.peer_context()) as stream:
                    if password:
                        await ask(stream, b"AUTH", password)
                    await ask(stream, b"REDRAFT", b"INVITE", here.encode())
        except (OSError, ValueError, GreetingError) as error:
            return f"{address} does not join: {reason_of(error)}"
        except trio.TooSlowError:
            return f"{address} does not answer in time"
        return ""

    async def give_way(self, seconds: float = 0) -> None:
        """Let the node's clients have their turn, or wait for some seconds."""
        await trio.sleep(seconds)

    def close(self) -> None:
        """Hang up."""
        while self._idle:
            self._idle.pop().close()
