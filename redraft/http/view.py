"""The interface between the HTTP application and its node."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Protocol

from redraft.common.metric import Family, Series

Argv = tuple[bytes, ...]
"""A command name and its arguments."""


class UnavailableError(Exception):
    """The node cannot execute commands at the moment. The message gives the reason."""


class NodeView(Protocol):
    """The node operations available to HTTP handlers."""

    @property
    def max_body_bytes(self) -> int:
        """Maximum size of a request or response body."""

    def is_protected(self) -> bool:
        """Whether protected mode is enabled and no password is set."""

    def is_protected_from(self, host: str) -> bool:
        """Whether protected mode rejects clients from this address."""

    def authenticate(self, user: bytes, password: bytes, client: str) -> bool:
        """Check a user's credentials. A failure is recorded with the address `client`."""

    def why_not_ready(self) -> str:
        """Return why the node is not ready for clients, or an empty string if it is."""

    def troubles(self) -> Sequence[str]:
        """Return health warnings for the operator."""

    def recent_clients(self, maximum: int) -> Sequence[int]:
        """Return the IDs of the most recently active clients."""

    def history(self) -> Sequence[Series]:
        """Return the node's time series for the last hour."""

    def scrape(self) -> Iterator[Family | None]:
        """Yield all metric families. None marks a point at which to yield to the event loop."""

    def leader_host(self, key: bytes) -> str:
        """Return the host of the leader of a key's shard, or an empty string if it is local, absent or unknown."""

    async def ask(self, *commands: Argv) -> list[Any]:
        """Pipeline commands over RESP3 in database 0 and return the replies, with errors as `ErrorReply` values. The
        commands must leave no connection state, such as a watched key. Raises UnavailableError."""

    async def execute_isolated(self, *commands: Argv) -> list[Any]:
        """Like `ask`, but discards the connection afterwards, so the commands may change its state."""

    async def invite(self, address: str) -> str:
        """Invite a node started with `--await-cluster`. Returns an error message, or an empty string on success."""

    async def yield_to_loop(self, seconds: float = 0) -> None:
        """Yield to the event loop, sleeping for `seconds`. Long handlers must call this every few milliseconds."""


async def ask(node: NodeView, *words: bytes) -> Any:
    """Execute one command and return its reply."""
    return (await node.ask(words))[0]


def as_text(value: Any) -> Any:
    """Recursively decode the byte strings in a reply, for JSON or HTML."""
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace")
    if isinstance(value, dict):
        return {as_text(key): as_text(each) for key, each in value.items()}
    if isinstance(value, Iterable) and not isinstance(value, str):
        return [as_text(each) for each in value]
    return value
