"""The interface between the HTTP application and its node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, NamedTuple, Protocol

from redraft.cluster.view import ClusterView
from redraft.common.activity import Activity
from redraft.common.metric import Family
from redraft.common.usage import ClientActivity, KeySample, TrafficSample
from redraft.ids import NodeId

Argv = tuple[bytes, ...]
"""A command name and its arguments."""
type Ask = Callable[[Sequence[Argv]], Awaitable[list[Any]]]
"""Pipelines commands on one connection, and returns their replies."""


class UnavailableError(Exception):
    """The node cannot execute commands at the moment. The message gives the reason."""


class DeniedError(Exception):
    """The user lacks a right. The message names it."""


class ClusterState(NamedTuple):
    """The cluster-wide content of the overview."""

    view: ClusterView
    activity: Activity
    clients: ClientActivity
    is_archiving: bool
    """Whether this node has `archive-log` set."""


class NodeView(Protocol):
    """The node operations available to HTTP handlers. Only a view that `authenticate` returned has any rights."""

    @property
    def user_name(self) -> bytes:
        """The user that this view acts as."""

    @property
    def max_body_bytes(self) -> int:
        """Maximum size of a request or response body."""

    @property
    def databases(self) -> int:
        """The number of databases."""

    def in_database(self, number: int) -> NodeView:
        """Return a view whose commands run in one of the `databases`. Raises DeniedError."""

    def is_protected(self) -> bool:
        """Whether protected mode is enabled and no password is set."""

    def is_protected_from(self, host: str) -> bool:
        """Whether protected mode rejects clients from this address."""

    async def authenticate(self, user: bytes, password: bytes, client: str) -> NodeView | None:
        """Return a view that acts as a user, or None for invalid credentials, which are recorded with the address
        `client`. Raises UnavailableError."""

    def permits(self, command: Argv) -> bool:
        """Whether the user's credentials are still valid and its rules allow a call."""

    def require(self, *commands: Argv) -> None:
        """Raise DeniedError, and record it in ACL LOG, unless the user may make all these calls."""

    def is_enabled(self, command: Argv) -> bool:
        """Whether a command is neither renamed nor disabled."""

    def command_summaries(self) -> dict[str, str]:
        """Return the summaries of the commands that are neither renamed nor disabled, by lower-case name."""

    def why_not_ready(self) -> str:
        """Return why the node is not ready for clients, or an empty string if it is."""

    def why_not_partly_ready(self) -> str:
        """Like `why_not_ready`, but once this has succeeded, some shards may lack a leader."""

    async def cluster_state(self, charted: NodeId | None = None) -> ClusterState:
        """Query all nodes. This needs no leader, and leaves out the nodes that do not answer within a second. The
        history in the result is that of the node `charted`, or by default of the cluster."""

    async def key_counts(self) -> dict[int, int]:
        """Return the number of keys in each database that has any."""

    async def key_sample(self) -> tuple[KeySample, int]:
        """Have the leaders sample their keys. Returns the result, and the number of shards that it lacks."""

    async def traffic_sample(self) -> TrafficSample:
        """Return the traffic that all nodes have sampled so far. The first call starts the sampling."""

    def local_panel(self, name: str) -> Sequence[Any]:
        """Return the rows of one of the `overview.PANELS` that concern only this node."""

    def scrape(self) -> Iterator[Family | None]:
        """Yield all metric families. None marks a point at which to yield to the event loop."""

    def leader_host(self, key: bytes) -> str:
        """Return the host of the leader of a key's shard, or an empty string if it is local, absent or unknown."""

    async def ask(self, *commands: Argv) -> list[Any]:
        """Pipeline commands as the user, over RESP3. Errors are returned as `ErrorReply` values. The
        commands must leave no connection state, such as a watched key. Raises UnavailableError."""

    async def execute_isolated(self, *commands: Argv) -> list[Any]:
        """Like `ask`, but discards the connection afterwards, so the commands may change its state."""

    def connection(self) -> AbstractAsyncContextManager[Ask]:
        """Like `execute_isolated`, for commands that depend on earlier replies."""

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


def missing_right(call: Argv) -> str:
    """The text that replaces a panel whose command the user may not call."""
    return f"This panel needs the command {b' '.join(call).decode()}."


def may_show(node: NodeView, call: Argv) -> bool:
    """Whether a page may show what a command would return, although it does not execute that."""
    return node.permits(call) and node.is_enabled(call)
