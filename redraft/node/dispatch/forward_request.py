"""The state of a request forwarded to the leader; `forwarder` sends and tracks these."""

from __future__ import annotations

from typing import Any

from redraft.commands.command import Command
from redraft.ids import NO_NODE, Term
from redraft.node.clients.session import NO_REPLY, Session
from redraft.node.dispatch.transaction_plan import TransactionPlan

NO_TARGET = (NO_NODE, Term(0), 0)
ClientWrites = tuple[Session, list[list[bytes]], bytes]
"""One client's part of a write batch: its session, its commands and their `entry.pack` encoding."""


class ForwardedRequest:
    """One session's commands for the leader, and their delivery state."""

    __slots__ = (
        "began_ms",
        "begins_watch",
        "blocks_locally",
        "called",
        "client_writes",
        "commands",
        "deadline_ns",
        "epoch",
        "is_internal",
        "map_version",
        "may_wait",
        "number",
        "packed",
        "refused_by",
        "reply_deadline_ns",
        "round",
        "session",
        "split",
        "term",
        "to",
        "token",
        "unblock_reply",
        "watches",
        "writes",
    )  # fmt: skip

    def __init__(self, session: Session, commands: list[list[bytes]]) -> None:
        self.session = session
        self.commands = commands
        self.is_internal = False
        """Whether it is an internal command, which this node sends on its own behalf."""
        self.packed: bytes | None = None
        """The `entry.pack` encoding of the commands, if available."""
        self.client_writes: list[ClientWrites] = []
        """The per-client parts of a write batch (`write_batcher`). If set, `session` is an internal session and
        `commands` is empty."""
        self.called: list[Command] = []
        """The command of each call, if known. Always set for a write batch."""
        self.writes = False
        self.may_wait = False
        """Whether it is a single command that may block, as BLPOP does."""
        self.blocks_locally = False
        """Whether it is a blocking read (XREAD), which blocks locally after obtaining a read index."""
        self.split: TransactionPlan | None = None
        """The transaction plan, if the commands form a transaction."""
        self.watches = False
        """Whether it is a transaction that depends on keys which the session watches at the leader."""
        self.begins_watch = False
        """Whether it contains a WATCH: the keys are then watched at the node that executes it."""
        self.began_ms = 0
        """Replicated-clock time at which the client first blocked, if under an earlier leader; otherwise 0."""
        self.token = 0
        """Identifies the blocked command in the log; 0 for none."""
        self.unblock_reply: Any = NO_REPLY
        """The reply for a client that was unblocked, in case no node has executed the request."""
        self.number = 0
        self.term = Term(0)
        """The leader's term when it was sent."""
        self.to = NO_NODE
        """The node that it was sent to; NO_NODE while it is held back."""
        self.epoch = 0
        """The shard's epoch when it was sent."""
        self.map_version = 0
        """The local slot map version when the request was sent."""
        self.refused_by = NO_TARGET
        """(node, term, shard epoch) of the last refusal. The request is not resent until one of them changes."""
        self.round = 0
        """The read index round that must complete before local execution."""
        self.deadline_ns = 0
        """Deadline for finding a leader."""
        self.reply_deadline_ns = 0
        """Deadline for a former leader's reply; 0 while the target is still leader."""
