"""A connection to any node of another cluster."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Protocol, TypeVar

import msgspec

from redraft.common.addresses import is_loopback, is_wildcard, split_address
from redraft.errors import CommandError
from redraft.keyspace.replication import Peer, encode
from redraft.node.base.state import NodeState, ShardState
from redraft.node.replication.coroutines import Future
from redraft.node.replication.stream.messages import Hello, Identity, Request
from redraft.node.replication.stream.records import GONE

T = TypeVar("T")
TLS_SCHEME = "rediss://"
HELLO_TIMEOUT_MS, TIMEOUT_MS = 3000, 15_000
MIN_STALL_MS, MAX_STALL_MS = 10_000, 270_000


class Connection(Protocol):
    """A RESP connection, which the server or the simulator provides. It has one request at a time."""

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


class Link:
    """After a failure it tries the other addresses, beginning with those that the operator named."""

    def __init__(self, node: NodeState[ShardState], dial: Dial, peer: Peer) -> None:
        """A peer without a cluster id accepts any cluster."""
        self._settings, self._dial, self.peer = node.settings, dial, peer
        self._connection: Connection | None = None
        self.address = ""
        self.identity: Identity
        self._attempts: Counter[str] = Counter()
        self._stall_ms = MIN_STALL_MS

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
        if self._connection is not None:
            return self.identity
        addresses, errors = [*dict.fromkeys((*self.peer.addresses, *self.peer.discovered))], {}
        for address in sorted(addresses, key=self._attempts.__getitem__):
            self.address = address
            self._attempts[self.address] += 1
            try:
                await self._log_in()
            except CommandError as error:
                errors[self.address] = self._with_advice(error.text)
                self.close()
            else:
                return self.identity
        raise CommandError(errors[addresses[0]])

    async def _log_in(self) -> None:
        self._connection, user, password = (
            self._dial(self.address),
            self._settings.masteruser,
            self._settings.masterauth,
        )
        if password:
            await self._call(
                [b"AUTH", (user or "default").encode(errors="surrogateescape"), password], HELLO_TIMEOUT_MS
            )
        self.identity = await self._ask(Hello(), Identity, HELLO_TIMEOUT_MS)
        if self.peer.cluster not in ("", self.identity.cluster):
            raise CommandError(f"ERR {self.address} now belongs to another cluster")

    def with_members(self, identity: Identity) -> Peer:
        """Its peer with the id and the addresses that a node has reported after the login. They get the password, so
        they inherit the TLS of this connection."""
        scheme = TLS_SCHEME if self.address.startswith(TLS_SCHEME) else ""
        is_near = any(map(is_local, self.peer.addresses))  # otherwise another server could get the password
        usable = [each for each in identity.addresses if _is_plain(each) and (is_near or not is_local(each))]
        return Peer(identity.cluster, self.peer.addresses, tuple(scheme + each for each in usable))

    async def ask(self, request: Request, answer: type[T]) -> T:
        """Raises CommandError."""
        await self.connect()
        return await self._ask(request, answer, TIMEOUT_MS)

    async def _ask(self, request: Request, answer: type[T], timeout_ms: int) -> T:
        reply = await self._call([b"REDRAFT", b"STREAM", encode(request)], timeout_ms)
        try:
            return msgspec.msgpack.decode(reply, type=answer)
        except (msgspec.DecodeError, TypeError):
            self.close()
            raise CommandError(f"ERR {self.address} is not a redraft node of a compatible version") from None

    async def _call(self, argv: list[bytes], timeout_ms: int) -> Any:
        assert self._connection is not None
        self._connection.call(argv, timeout_ms, (future := Future[Any]()).set)
        try:
            return await future
        except CommandError as error:
            if error.text == GONE:
                raise
            self.close()
            raise CommandError(f"ERR {self.address}: {error.text.removeprefix('ERR ')}") from None

    def _with_advice(self, failure: str) -> str:
        """Add the likely remedy to the error of a login."""
        if any(f": {code} " in failure for code in ("WRONGPASS", "NOAUTH", "NOPERM", "AUTH")):
            advice = "check masteruser and masterauth at the cluster that connects to it"
        elif "unknown command" in failure:
            failure, advice = f"ERR {self.address} is not a redraft node", "to copy from Redis, use redraft import"
        elif not self.address.startswith(TLS_SCHEME) and ("closed the connection" in failure or "reset" in failure):
            advice = f"if that is a tls-port, name it as {TLS_SCHEME}{self.address}"
        else:
            return failure
        return f"{failure.removesuffix('.')}; {advice}"

    def close(self) -> None:
        """Disconnect. Call this also after cancelling a request."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None
