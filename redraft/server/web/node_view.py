"""Implements `redraft.http.view.NodeView`, the HTTP application's interface to the node."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, NamedTuple

import trio

from redraft.acl.messages import denial_text
from redraft.acl.permissions import Violation
from redraft.acl.user import User
from redraft.assembly.node import FullNode
from redraft.cluster.view import ClusterView
from redraft.common.activity import Activity
from redraft.common.addresses import is_wildcard
from redraft.common.metric import Family
from redraft.common.usage import ClientActivity, KeySample, TrafficSample
from redraft.errors import CommandError, reason_of
from redraft.features.monitoring.cluster_activity import ClusterActivity
from redraft.features.monitoring.cluster_view import gather_view
from redraft.features.monitoring.metrics import scrape
from redraft.features.monitoring.readiness import PartialReadiness, why_not_ready
from redraft.features.monitoring.usage.client_activity import gather_client_activity
from redraft.features.monitoring.usage.key_sample import gather_key_counts, gather_key_sample
from redraft.features.monitoring.usage.traffic_sample import gather_traffic
from redraft.features.users.startup_gate import HOLD_NS, POLL_NS
from redraft.http.problems import Problem
from redraft.http.view import Ask, ClusterState, DeniedError, UnavailableError
from redraft.ids import NodeId
from redraft.node.admission.redirect import host_and_port
from redraft.node.admission.unconfirmed import check_confirmed
from redraft.node.transport.handshake import HandshakeError
from redraft.server.loop.node_login import log_in
from redraft.server.loop.peer_dialer import ask
from redraft.server.loop.reactor import Reactor
from redraft.server.net.connection import is_protected_from
from redraft.server.net.resp_client import Words
from redraft.server.net.stream import connect
from redraft.server.web.connections import REPLY_TIMEOUT_SECONDS, ConnectionPool
from redraft.server.web.local_panels import READERS
from redraft.slots import key_slot

type Pending[T] = trio.MemoryReceiveChannel[T]

USERS_TIMEOUT_SECONDS = 2 * HOLD_NS / 1e9
MAX_BODY_BYTES = 16 << 20
"""Maximum body size. A value is copied several times, so a larger one would block the event loop for too long."""


class Caller(NamedTuple):
    """The credentials of a request. They are checked at each use, because a request can outlive them."""

    name: bytes
    password: bytes
    client: str
    """The client, as ACL LOG describes it."""


class NodeView:
    """Gives the HTTP application access to a node, with the rights of `caller`."""

    def __init__(
        self,
        node: FullNode,
        reactor: Reactor,
        pool: ConnectionPool,
        activity: ClusterActivity,
        readiness: PartialReadiness,
        caller: Caller | None = None,
        database: int = 0,
    ) -> None:
        self._node = node
        self._reactor = reactor
        self._pool = pool
        self._activity = activity
        self._readiness = readiness
        self._caller = caller
        self._database = database

    @property
    def user_name(self) -> bytes:
        """The user that this view acts as."""
        return self._caller.name if self._caller else b""

    @property
    def max_body_bytes(self) -> int:
        """The maximum request body size."""
        return min(MAX_BODY_BYTES, self._node.settings.proto_max_bulk_len)

    @property
    def databases(self) -> int:
        """The number of databases."""
        return self._node.settings.databases

    def in_database(self, number: int) -> NodeView:
        """Return a view whose commands run in one of the `databases`. Raises Problem, DeniedError."""
        if number:
            select = b"SELECT", b"%d" % number
            self.require(select)
            if not self.is_enabled(select):
                raise Problem(404, "SELECT is renamed or disabled, so only database 0 can be used")
        return NodeView(self._node, self._reactor, self._pool, self._activity, self._readiness, self._caller, number)

    def is_protected(self) -> bool:
        """Whether the node is in protected mode, and has no password."""
        return self.is_protected_from("")

    def is_protected_from(self, host: str) -> bool:
        """Whether protected mode keeps out clients from this host."""
        return not self._node.users.requires_auth and is_protected_from(self._node.settings, host)

    async def authenticate(self, user: bytes, password: bytes, client: str) -> NodeView | None:
        """Return a view that acts as a user, or None for invalid credentials. Failed attempts go to ACL LOG."""
        node, caller = self._node, Caller(user, password, f"addr={client} laddr=http")
        await self._wait_for_users()
        if node.users.authenticate(user, password) is not None:
            return NodeView(node, self._reactor, self._pool, self._activity, self._readiness, caller)
        if password:
            node.policy.access.denials.record_login(user, caller.client, b"http")
        return None

    async def _wait_for_users(self) -> None:
        """Wait like a Redis client until a node that just started knows the current users. Raises UnavailableError."""
        deadline = trio.current_time() + USERS_TIMEOUT_SECONDS
        while self._node.startup_gate.is_closed:
            if trio.current_time() >= deadline:
                raise UnavailableError("the node has not received the cluster's users yet")
            await trio.sleep(POLL_NS / 1e9)

    def permits(self, command: Words) -> bool:
        """Whether the user's credentials are still valid and its rules allow a call."""
        try:
            self._require_confirmed(command)
            return self._violation(command) is None
        except DeniedError, UnavailableError:
            return False

    def require(self, *commands: Words) -> None:
        """Raise DeniedError, and record it in ACL LOG, unless the user may make all these calls."""
        for command in commands:
            if (violation := self._violation(command)) is not None:
                assert self._caller is not None
                self._node.policy.access.denials.record_violation(violation, self._caller.name, self._caller.client)
                text = denial_text(violation, self._caller.name, as_redis_8=self._node.has_redis_8_formats())
                raise DeniedError(text.removeprefix("NOPERM "))

    def _require_confirmed(self, command: Words) -> None:
        try:
            check_confirmed(self._node, self.user_name, self._node.table.lookup_forwarded(list(command)))
        except CommandError as error:
            raise UnavailableError(error.text.removeprefix("CLUSTERDOWN ")) from None

    def _violation(self, command: Words) -> Violation | None:
        argv = list(command)
        return self._user().permissions.check(self._node.table.lookup_forwarded(argv), argv)

    def _user(self) -> User:
        caller = self._caller
        if caller is None or (user := self._node.users.authenticate(caller.name, caller.password)) is None:
            raise DeniedError("the credentials are no longer valid")
        return user

    def is_enabled(self, command: Words) -> bool:
        """Whether a command is neither renamed nor disabled."""
        return command[0] in self._node.table.by_name

    def command_summaries(self) -> dict[str, str]:
        """Return the summaries of the commands that clients can call by their own names."""
        return {each.name: each.summary for each in self._node.table.by_name.values() if not each.internal}

    def why_not_ready(self) -> str:
        """Return the reason why the node is not ready, or an empty string if it is."""
        return why_not_ready(self._node)

    def why_not_partly_ready(self) -> str:
        """Like `why_not_ready`, but once this has succeeded, some shards may lack a leader."""
        return self._readiness.probe()

    async def cluster_state(self, charted: NodeId | None = None) -> ClusterState:
        """Query all nodes for the overview. Raises UnavailableError."""
        view: Pending[ClusterView] = self._start_query(partial(gather_view, self._node))
        activity: Pending[Activity] = self._start_query(partial(self._activity.gather, only=charted))
        clients: Pending[ClientActivity] = self._start_query(partial(gather_client_activity, self._node))
        is_archiving = bool(self._node.settings.archive_log)
        return ClusterState(await view.receive(), await activity.receive(), await clients.receive(), is_archiving)

    async def key_counts(self) -> dict[int, int]:
        """Return the number of keys in each database that has any. Raises UnavailableError."""
        counts: Pending[dict[int, int]] = self._start_query(partial(gather_key_counts, self._node))
        return await counts.receive()

    async def key_sample(self) -> tuple[KeySample, int]:
        """Return a sample of the keys, and the number of shards that it lacks. Raises UnavailableError."""
        pending: Pending[KeySample] = self._start_query(partial(gather_key_sample, self._node))
        sample = await pending.receive()
        return sample, len({shard_ctx.shard.group for shard_ctx in self._node.listed_shards()} - {*sample.shards})

    async def traffic_sample(self) -> TrafficSample:
        """Return the traffic that all nodes have sampled so far. Raises UnavailableError."""
        sample: Pending[TrafficSample] = self._start_query(partial(gather_traffic, self._node))
        return await sample.receive()

    def _start_query[T](self, query: Callable[[Callable[[T], None]], None]) -> Pending[T]:
        """Start a query that takes a callback. Its result arrives on the returned channel. Raises UnavailableError."""
        if self._node.loading:
            raise UnavailableError(self.why_not_ready())
        sender, receiver = trio.open_memory_channel[T](1)
        query(sender.send_nowait)
        self._reactor.wake()
        return receiver

    def local_panel(self, name: str) -> Sequence[Any]:
        """Return the rows of a panel about this node."""
        return READERS[name](self._node)

    def scrape(self) -> Iterator[Family | None]:
        """Yield all metrics; see `redraft.features.monitoring.metrics`."""
        return scrape(self._node)

    def leader_host(self, key: bytes) -> str:
        """Return the host of the key's leader, or an empty string if it is this host, whose nodes differ only by
        port."""
        node = self._node
        leader = node.shards[node.slot_map.owners[key_slot(key)]].redirect.leader()
        host, _ = host_and_port(node.network.members.address(leader))
        return host if host != host_and_port(node.network.members.address(node.id))[0] else ""

    async def ask(self, *commands: Words) -> list[Any]:
        """Run commands on one pooled connection and return the replies. Raises UnavailableError."""
        async with self._pool.connection(self._user, self._database, reuse=True) as ask_all:
            return await ask_all(commands)

    async def execute_isolated(self, *commands: Words) -> list[Any]:
        """Like `ask`, on a connection that is used for these commands only. Raises UnavailableError."""
        async with self.connection() as ask_all:
            return await ask_all(commands)

    def connection(self) -> AbstractAsyncContextManager[Ask]:
        """Lend a new connection, which is closed afterwards. Raises UnavailableError."""
        return self._pool.connection(self._user, self._database, reuse=False)

    async def invite(self, address: str) -> str:
        """Ask a node started with `await-cluster` to join. Return an error message, or an empty string on success."""
        settings = self._node.settings
        self.require((b"REDRAFT", b"INVITE", b""))
        self._require_confirmed((b"REDRAFT", b"INVITE", b""))
        if settings.peer_key:  # the caller chooses the address that receives the password or a login proof
            self.require((b"CONFIG", b"GET", b"requirepass"))
        here = self._node.network.members.address(self._node.id)
        if not here or is_wildcard(here):
            return "this node has no address that peers can connect to: start it with --announce-address HOST:PORT"
        try:
            with trio.fail_after(REPLY_TIMEOUT_SECONDS):
                async with await connect(address, self._reactor.peer_context()) as stream:
                    await log_in(stream, settings.cluster_secret, settings.requirepass)
                    await ask(stream, b"REDRAFT", b"INVITE", here.encode())
        except (OSError, ValueError, HandshakeError) as error:
            return f"could not add {address}: {reason_of(error)}"
        except trio.TooSlowError:
            return f"{address} did not answer in time"
        return ""

    async def yield_to_loop(self, seconds: float = 0) -> None:
        """Yield to the event loop, optionally sleeping for `seconds`."""
        await trio.sleep(seconds)
