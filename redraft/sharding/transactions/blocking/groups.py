"""The state of cross-shard blocking commands at their client's node."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from dataclasses import dataclass, field

from redraft.commands.blocking_calls import BlockingCall
from redraft.commands.command import Command, Reply
from redraft.node.base.timers import Timer
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.sharding.transactions.operation import Operation

ALL_SHARDS = -1
Layout = dict[int, list[int]]
"""The indexes of a call's keys, by shard."""


@dataclass(slots=True, eq=False)
class WaitGroup:
    """Consecutive waits for the same elements, which share their tries and their placeholders."""

    token: int
    database: int
    command: Command
    call: BlockingCall
    """The call of the group's first wait, for which its placeholders stand."""
    signature: Hashable
    """A value that is equal for the groups that may be merged."""
    began_ms: int
    """When the group first blocked, on the replicated clock; 0 before that."""
    arrived_ms: int
    """When the group was formed, on the node's running clock."""
    waits: OrderedDict[Wait, None] = field(default_factory=OrderedDict)
    layout: Layout = field(default_factory=dict)
    """The indexes of the call's keys in each shard that may have a placeholder."""
    is_shared: bool = False
    """Whether its placeholders stand for any number of commands."""
    operation: Operation | None = None
    """The try in progress."""
    replies: dict[Wait, Reply] = field(default_factory=dict)
    """The replies that the last run of a try has found."""
    supply: int = 0
    """How many moves the next try expects to serve. It locks as many destinations."""
    stale_shards: set[int] = field(default_factory=set)
    """The shards that expect the group to register again, or `ALL_SHARDS`. Any of them causes another try."""


@dataclass(slots=True, eq=False)
class Wait:
    """A blocking command, from its arrival until its reply."""

    session: Session
    argv: list[bytes]
    call: BlockingCall
    """What each try executes. Unlike in `argv`, `$` is resolved once it has blocked."""
    group: WaitGroup
    began_ms: int
    """When the command first blocked, on the replicated clock. It may have joined its group later than that began."""
    early_reply: Reply = NO_REPLY
    """The reply after a timeout or CLIENT UNBLOCK, unless the try in progress returns data."""
    is_interrupted: bool = False
    """Whether it was ended by CLIENT UNBLOCK, the end of the client's input, or shutdown."""
    timer: Timer | None = None
    took_ns: int = 0
    """The execution time of the last try."""

    @property
    def is_cancelled(self) -> bool:
        """Whether nothing may be popped for it any more. However short its timeout, a command gets one try."""
        has_timed_out = self.early_reply is not NO_REPLY and self.group.began_ms > 0
        return has_timed_out or self.is_interrupted or self.session.closed or self.session.killed

    @property
    def may_have_popped(self) -> bool:
        """Whether the last run of a try found data, so that the wait cannot end before that try does."""
        return self in self.group.replies
