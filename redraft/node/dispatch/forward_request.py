"""The record of one session's request to the leader; `forwarding` sends and tracks these."""

from __future__ import annotations

from typing import Any

from redraft.commands.command import Command
from redraft.ids import NO_NODE, Term
from redraft.node.clients.session import NO_REPLY, Session
from redraft.node.dispatch.transaction_plan import Split

NOBODY = (NO_NODE, Term(0), 0)
Share = tuple[Session, list[list[bytes]], bytes]
"""What one client has sent, and the same as `entry.pack` makes it."""


class ForwardedRequest:
    """Commands of one session that the leader must execute, and which node has them now."""

    __slots__ = (
        "began_ms", "begins_watch", "calls", "command", "commands", "deadline_ns", "ends", "epoch", "is_internal",
        "last_word_ns", "map_version", "may_wait", "number", "packed", "refused_by", "round", "session", "shares",
        "split", "term", "to", "token", "waits_here", "watches", "writes",
    )  # fmt: skip

    def __init__(self, session: Session, commands: list[list[bytes]]) -> None:
        self.session = session
        self.commands = commands
        self.is_internal = False
        """Whether it is an internal command, which this node sends on its own behalf."""
        self.packed: bytes | None = None
        """What `entry.pack` makes of the commands, where that is known already."""
        self.shares: list[Share] = []
        """Each client's share, if it is a bundle (see `bundles`); then `session` is the bundle's carrier, and
        `commands` is empty."""
        self.command: Command | None = None
        """The command that all of its `calls` name, if that is known. It is always known for a bundle."""
        self.calls = 0
        self.writes = False
        self.may_wait = False
        """Whether it is a single command that may block, as BLPOP does."""
        self.waits_here = False
        """Whether it is a read that may block (XREAD). It blocks at this node, once the leader has said how new the
        data must be."""
        self.split: Split | None = None
        """The transaction, if the commands are one."""
        self.watches = False
        """Whether it is a transaction that depends on keys which the session watches at the leader."""
        self.begins_watch = False
        """Whether it contains a WATCH: the keys are then watched at the node that executes it."""
        self.began_ms = 0
        """When its client began to wait, by the state's time, if that was under an earlier leader; else 0."""
        self.token = 0
        """The name of the wait in the log; 0 for none."""
        self.ends: Any = NO_REPLY
        """The reply for a client that was unblocked, in case no node has executed the request."""
        self.number = 0
        self.term = Term(0)
        """The leader's term when it was sent."""
        self.to = NO_NODE
        """The node that it was sent to; NO_NODE while it is held back."""
        self.epoch = 0
        """The shard's epoch when it was sent."""
        self.map_version = 0
        """The version of this node's map of slots when it was sent."""
        self.refused_by = NOBODY
        """The node that refused it last, with the term and the shard's epoch of that time: it is not sent there again
        until these change."""
        self.round = 0
        """The number of the read index that must come back before this node may execute it."""
        self.deadline_ns = 0
        """When it is given up if no leader has been found."""
        self.last_word_ns = 0
        """Until when a node that has lost its lead may still answer; 0 while it leads."""
