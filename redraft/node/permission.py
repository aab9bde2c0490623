"""By what right a node executes commands that need data: a value that goes with them.

Theory. A read is linearizable if it sees all that was acknowledged before it was sent. That a node still leads, or that
its data are new enough, is true as of some instant, and helps only the commands that had been read by then: what comes
in a moment later may be newer than another leader. So whoever has commands executed hands the router a `Permission`
with them, made after they were read:

* of one that serves (`Leadership.permission`): it leads, and its lease was looked at after they were read;
* of one that was told a read index (`forwarding`, `reads`): it was asked for after they were read;
* of one of whose reads nothing is demanded (`reads.read_now`).

A session's backlog came in later than what the permission is for, perhaps; so it needs a new permission.
Without a permission the router executes nothing that needs data, but has the leader do it (`away`).
"""

from __future__ import annotations

import enum
from typing import NamedTuple


class Right(enum.Enum):
    """Why commands may be executed here."""

    LEADER = "leader"
    """This node was the only possible leader after the commands were read."""
    INDEX = "index"
    """This node has applied up to a read index that it requested after the commands were read."""
    STALE = "stale"
    """The commands accept this node's data, however old."""


class Permission(NamedTuple):
    """By what right commands are executed, and as of when."""

    right: Right
    as_of_ms: int = 0
    """The time by which keys are there or gone for them; 0: the state's, as for all but stale reads."""


LEADER = Permission(Right.LEADER)
INDEX = Permission(Right.INDEX)


def stale(now_ms: int) -> Permission:
    """The permission of reads that may be stale. They go by a clock that does not stand still with the state's."""
    return Permission(Right.STALE, now_ms)
