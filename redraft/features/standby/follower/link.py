"""A connection to any node of another cluster.

From here, a silent node looks like a busy one or a slow network. So a late login or request is not abandoned. It is
repeated at another node, and the link continues with the node that answers first.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from typing import Any, Protocol

import msgspec

from redraft.common.addresses import is_loopback, is_wildcard, split_address
from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.features.standby.stream.messages import Copy, Hello, Identity, Request
from redraft.features.standby.stream.records import GONE
from redraft.keyspace.replication import Peer, encode
from redraft.node.base.coroutines import Future, Task, is_done_within, wait_for_any
from redraft.node.base.state import NodeState, ShardState

TLS_SCHEME = "rediss://"
HELLO_TIMEOUT_MS, TIMEOUT_MS = 3000, 15_000
MIN_STALL_MS, MAX_STALL_MS = 10_000, 270_000


class Connection(Protocol):
    """A RESP connection, which the server or the simulator provides. It has one request at a time."""

    is_receiving: bool
    """Whether a part of the awaited reply has arrived."""

    def call(self, argv: list[bytes], timeout_ms: int, on_done: Callable[[Any], None]) -> None:
        """Pass on the reply, or a CommandError: also if it cannot connect, or receives nothing for `timeout_ms`."""

    def close(self) -> None:
        """Close it. An unanswered call need not complete."""


Dial = Callable[[str], Connection]
"""Takes an address as in `Peer`."""


def _is_plain(address: str) -> bool:
    """Whether it is one machine's HOST:PORT, and so cannot choose a scheme or credentials."""
    try:
        return "," not in split_address(address)[0] and not is_wildcard(address)
    except ValueError:
        return False


def is_local(address: str) -> bool:
    """Whether an address of a `Peer` names a different server on each machine."""
    return is_loopback(address.removeprefix(TLS_SCHEME).rpartition(":")[0].strip("[]"))


class _Channel:
    """A connection to one node. Its coroutines raise CommandError, and close it unless that is `GONE`."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.connection: Connection | None = None
        self.identity: Identity

    async def log_in(self, dial: Dial, settings: Settings, cluster: str) -> None:
        """Connect, and check that the node belongs to a cluster, unless that id is empty."""
        self.connection = dial(self.address)
        if settings.masterauth:
            user = (settings.masteruser or "default").encode(errors="surrogateescape")
            await self._call([b"AUTH", user, settings.masterauth], HELLO_TIMEOUT_MS)
        self.identity = await self.ask(Hello(), Identity, HELLO_TIMEOUT_MS)
        if cluster not in ("", self.identity.cluster):
            self.close()
            raise CommandError(f"ERR {self.address} now belongs to another cluster")

    async def ask[T](self, request: Request, answer: type[T], timeout_ms: int = TIMEOUT_MS) -> T:
        """Send a request, and decode its answer."""
        reply = await self._call([b"REDRAFT", b"STREAM", encode(request)], timeout_ms)
        try:
            return msgspec.msgpack.decode(reply, type=answer)
        except msgspec.DecodeError, TypeError:
            self.close()
            raise CommandError(f"ERR {self.address} is not a redraft node of a compatible version") from None

    async def _call(self, argv: list[bytes], timeout_ms: int) -> Any:
        if self.connection is None:
            raise CommandError(f"ERR the connection to {self.address} was closed")
        future = Future[Any]()
        self.connection.call(argv, timeout_ms, future.set)
        try:
            return await future
        except CommandError as error:
            if error.text == GONE:
                raise
            self.close()
            raise CommandError(f"ERR {self.address}: {error.text.removeprefix('ERR ')}") from None

    def close(self) -> None:
        """Disconnect."""
        if self.connection is not None:
            self.connection.close()
            self.connection = None


def _with_advice(address: str, failure: str) -> str:
    """Add the likely remedy to the error of a login."""
    if any(f": {code} " in failure for code in ("WRONGPASS", "NOAUTH", "NOPERM", "AUTH")):
        advice = "check masteruser and masterauth at the cluster that connects to it"
    elif "unknown command" in failure:
        failure, advice = f"ERR {address} is not a redraft node", "to copy from Redis, use redraft import"
    elif not address.startswith(TLS_SCHEME) and ("closed the connection" in failure or "reset" in failure):
        advice = f"if that is a tls-port, name it as {TLS_SCHEME}{address}"
    else:
        return failure
    return f"{failure.removesuffix('.')}; {advice}"


class Link:
    """After a failure it tries the other addresses, beginning with those that the operator named."""

    def __init__(self, node: NodeState[ShardState], dial: Dial, peer: Peer) -> None:
        """A peer without a cluster id accepts any cluster."""
        self._node, self._dial, self.peer = node, dial, peer
        self._channel = _Channel("")
        self._attempts: Counter[str] = Counter()
        self._stall_ms = MIN_STALL_MS
        self._slowest_answer_ms = 0
        """How long the slowest recent request took. It fades with each answer."""

    @property
    def address(self) -> str:
        """That of the node to which it is or was last connected."""
        return self._channel.address

    def note_progress(self) -> None:
        """Forget the earlier failures."""
        self._attempts, self._stall_ms = Counter([self.address]), MIN_STALL_MS

    def note_stall(self, duration_ms: int) -> None:
        """Raise CommandError if a node has answered for too long without progress, as in a minority. The limit grows,
        because all nodes may need that long to fetch a huge write, or to find that one is gone."""
        if duration_ms > self._stall_ms:
            self._stall_ms = min(MAX_STALL_MS, 3 * self._stall_ms)
            raise CommandError(f"ERR {self.address} answers, but its stream does not advance: check that cluster")

    async def connect(self) -> Identity:
        """Connect if necessary. Raises CommandError with the first failure once all addresses have failed."""
        if self._channel.connection is None:
            self._channel = await self._open(self._addresses())
        return self._channel.identity

    def _addresses(self) -> list[str]:
        return [*dict.fromkeys((*self.peer.addresses, *self.peer.discovered))]

    async def _open(self, addresses: list[str]) -> _Channel:
        """Log in at one of some addresses. The next is tried when a login fails or is late."""
        node = self._node
        untried = deque(sorted(addresses, key=self._attempts.__getitem__))
        logins: dict[Task[None], _Channel] = {}
        errors: dict[str, str] = {}
        try:
            while untried or logins:
                if untried:
                    channel = _Channel(untried.popleft())
                    self._attempts[channel.address] += 1
                    logins[Task(node, channel.log_in(self._dial, node.settings, self.peer.cluster))] = channel
                await wait_for_any(node, node.settings.election_timeout, logins)
                for login in [login for login in logins if login.is_done]:
                    channel = logins.pop(login)
                    if not isinstance(login.result, CommandError):
                        return channel
                    channel.close()
                    errors[channel.address] = _with_advice(channel.address, login.result.text)
        finally:
            for login, channel in logins.items():
                login.cancel()
                channel.close()
        raise CommandError(errors[addresses[0]])

    def with_members(self, identity: Identity) -> Peer:
        """Its peer with the id and the addresses that a node has reported after the login. They get the password, so
        they inherit the TLS of this connection."""
        scheme = TLS_SCHEME if self.address.startswith(TLS_SCHEME) else ""
        is_near = any(map(is_local, self.peer.addresses))  # otherwise another server could get the password
        usable = [each for each in identity.addresses if _is_plain(each) and (is_near or not is_local(each))]
        return Peer(identity.cluster, self.peer.addresses, tuple(scheme + each for each in usable))

    async def ask[T](self, request: Request, answer: type[T]) -> T:
        """Send a request to the connected node, and to another if its answer is late. Raises CommandError."""
        await self.connect()
        node, channel = self._node, self._channel
        others = [address for address in self._addresses() if address != channel.address]
        if isinstance(request, Copy) or not others:  # a full copy belongs to its connection
            return await channel.ask(request, answer)
        began_ms = node.monotonic_ms()
        patience_ms = max(node.settings.election_timeout, 2 * self._slowest_answer_ms)
        original = Task(node, channel.ask(request, answer))
        try:
            while not await is_done_within(node, patience_ms, original):
                is_receiving = channel.connection is not None and channel.connection.is_receiving
                if not is_receiving and (found := await self._maybe_ask_others(others, request, answer, original)):
                    return found
            self._slowest_answer_ms = max(node.monotonic_ms() - began_ms, self._slowest_answer_ms * 3 // 4)
            return await original
        finally:
            original.cancel()

    async def _maybe_ask_others[T](
        self, addresses: list[str], request: Request, answer: type[T], original: Task[T]
    ) -> T | None:
        """Repeat a late request at one of some addresses. If that node answers first, it replaces the connected one."""
        opened: list[_Channel] = []

        async def repeat() -> T:
            opened.append(await self._open(addresses))
            return await opened[0].ask(request, answer)

        repetition = Task(self._node, repeat())
        try:
            while not (original.is_done or repetition.is_done):
                await wait_for_any(self._node, TIMEOUT_MS, [original, repetition])
            if original.is_done or isinstance(repetition.result, CommandError):
                return None
            self._channel.close()
            self._channel = opened.pop()
            return await repetition
        finally:
            repetition.cancel()
            for channel in opened:
                channel.close()

    def close(self) -> None:
        """Disconnect. Call this also after cancelling a request."""
        self._channel.close()
