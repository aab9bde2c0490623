"""All that the HTTP side asks of its node."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Protocol

from redraft.common.metric import Family, Series

Words = tuple[bytes, ...]
"""A command as a client sends it."""


class UnavailableError(Exception):
    """The node does not answer commands now; the text says why."""


class NodeView(Protocol):
    """A node as HTTP sees it."""

    @property
    def most_body_bytes(self) -> int:
        """How many bytes a body may have, of a request or of an answer."""

    def is_protected(self) -> bool:
        """Whether it is in protected mode, and has no password."""

    def is_protected_from(self, host: str) -> bool:
        """Whether protected mode keeps out clients from this address."""

    def lets_in(self, user: bytes, password: bytes, client: str) -> bool:
        """Whether these are the credentials of a user. `client` is told to the operator where they are not."""

    def why_not_ready(self) -> str:
        """A sentence if clients should go to another node for now; else empty."""

    def troubles(self) -> Sequence[str]:
        """What an operator should look at, in sentences."""

    def recent_clients(self, most: int) -> Sequence[int]:
        """The ids of some clients: those that were heard last."""

    def history(self) -> Sequence[Series]:
        """The last hour of the node."""

    def scrape(self) -> Iterator[Family | None]:
        """All metrics; None where something else should have its turn."""

    def leading_host(self, key: bytes) -> str:
        """The host of another machine, where the node is that leads a key's shard; empty if there is none, or it is not
        known."""

    async def ask(self, *commands: Words) -> list[Any]:
        """Send commands in a row, as one client that speaks RESP3, in the first database; their replies, errors being
        `ErrorReply` values. Nothing of the client stays behind, such as a watched key. Raises UnavailableError."""

    async def ask_alone(self, *commands: Words) -> list[Any]:
        """As `ask`, for arbitrary commands, which may change their connection's state: that is not used again."""

    async def invite(self, address: str) -> str:
        """Have a node join that waits for a cluster; return why it does not, or an empty string."""

    async def give_way(self, seconds: float = 0) -> None:
        """Let the node's clients have their turn; to be called every few milliseconds by what takes longer. Or wait for
        some seconds."""


async def ask(node: NodeView, *words: bytes) -> Any:
    """One command."""
    return (await node.ask(words))[0]


def as_text(value: Any) -> Any:
    """A reply with text in place of its bytes, as JSON wants it."""
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace")
    if isinstance(value, dict):
        return {as_text(key): as_text(each) for key, each in value.items()}
    if isinstance(value, Iterable) and not isinstance(value, str):
        return [as_text(each) for each in value]
    return value
