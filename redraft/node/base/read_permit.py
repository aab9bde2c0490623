"""Read permits: proof that a node may execute data commands that arrived before a given point.

A read is linearizable if it sees every write acknowledged before it was sent. A leadership or freshness check holds
only at one instant, so it covers only the commands already received: a later command may have been sent after another
leader was elected.

The node orders these events by *sequence number* (`SessionRegistry.sequence`). Each received chunk, lease check and
read index request takes the next number. Timestamps would not work, because two events can share one. Before commands
are executed, their number (`Session.arrival`) is compared with that of the `ReadPermit`. Only two components issue
permits (`tests/test_owners.py`):

* `Leadership`: the node was the leader at the lease check. A sole voter's permit is valid `ALWAYS`.
* `ReadIndexReads`: the node has applied up to a read index, and the permit dates from the request for that index. A
  permit for stale reads is valid `ALWAYS`.

For example, a GET arrives at 7 and a read index is requested at 8. A second GET arrives at 9 and waits in the backlog.
The index covers only the first GET; the second needs a new permit.

Without a permit, the dispatcher passes data commands to `follower_dispatch`.
"""

from __future__ import annotations

import enum

import msgspec

ALWAYS = 1 << 62
"""A sequence number greater than any real one."""


class PermitKind(enum.Enum):
    """The basis on which a read permit was issued."""

    LEADER = "leader"
    """This node was the only possible leader after the commands were read."""
    INDEX = "index"
    """This node has applied up to a read index that it requested after the commands were read."""
    STALE = "stale"
    """The commands accept arbitrarily stale data."""


class ReadPermit(msgspec.Struct, frozen=True, gc=False):
    """Allows the local execution of commands that arrived before `as_of`."""

    kind: PermitKind
    as_of: int
    """The permit covers commands with a lower arrival sequence number."""


class StalePermitError(AssertionError):
    """Commands were about to execute under a permit issued before they arrived. This is a bug, and the node stops
    rather than serve possibly stale data."""

    def __init__(self, permit: ReadPermit, arrival: int) -> None:
        super().__init__(f"{permit} does not cover commands that arrived at sequence number {arrival}")
