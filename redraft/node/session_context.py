"""What a session command's handler sees: its session and its node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from redraft.node.base.read_permit import Permission
    from redraft.node.clients.incremental import Steps
    from redraft.node.clients.session import Session
    from redraft.node.shards.context import Side


class SessionContext:
    """What one session command sees. Each side has one; `session` and `permission` are set before each call."""

    __slots__ = ("in_transaction", "node", "permission", "session")

    def __init__(self, node: Side) -> None:
        self.node = node
        self.session: Session = None  # type: ignore[assignment]
        self.permission: Permission | None = None
        """The permission to read and write data here; None if there is none, and for a step of a transaction or
        of a script."""
        self.in_transaction = False
        """Whether it is a step of an EXEC, so that it must be answered now."""

    def answer(self, steps: Steps) -> Any:
        """The reply to the command, or NO_REPLY if the steps to it take several ticks (see `slices`)."""
        return self.node.slices.answer(self.session, steps, whole=self.in_transaction)
