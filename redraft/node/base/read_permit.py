"""By what right a node executes commands that need data, and as of when: a value that goes with them.

Theory. A read is linearizable if it sees all that was acknowledged before it was sent. That a node still leads, or that
its data are new enough, is true as of some instant, and helps only the commands that had been read by then: what comes
in a moment later may be newer than another leader.

So a node numbers *moments* (`Desk.moments`): each chunk of bytes gets the next number when it comes in, and so does
each look at the lease and each request for a read index. A clock would not do, since it may show the same time twice.
A session knows the moment at which its commands came in (`Session.arrival`), a `Permission` the moment as of which it
holds, and whoever executes commands compares the two. Only two parts make permissions (`tests/test_owners.py`):

* `Leadership`: the node leads, as of the look at its lease. A node that is alone leads `ALWAYS`.
* `Reads`: the node has applied up to a read index, as of the request for that; or the reads accept any data, `ALWAYS`.

Example. A GET comes in at moment 7, and a read index is requested at 8. The client sends a second GET at 9, which waits
in its backlog. The index permits the first GET; the second needs a permission of its own.

Without a permission the router executes nothing that needs data, but has the leader do it (`away`).
"""

from __future__ import annotations

import enum

import msgspec

ALWAYS = 1 << 62
"""A moment after all others."""


class Right(enum.Enum):
    """Why commands may be executed here."""

    LEADER = "leader"
    """This node was the only possible leader after the commands were read."""
    INDEX = "index"
    """This node has applied up to a read index that it requested after the commands were read."""
    STALE = "stale"
    """The commands accept this node's data, however old."""


class Permission(msgspec.Struct, frozen=True, gc=False):
    """By what right commands are executed, and as of when."""

    right: Right
    as_of: int
    """It holds for the commands that came in before this moment."""


class OutdatedPermissionError(AssertionError):
    """Commands were about to be executed by a permission that is older than they are. That is a defect of the node,
    which stops rather than answer from data that may be stale."""

    def __init__(self, permission: Permission, arrival: int) -> None:
        super().__init__(f"{permission} does not hold for commands that came in at moment {arrival}")
