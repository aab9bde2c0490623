"""The leader's state for a forwarded request whose replies are recorded (docs/design/exactly-once.md).

Such a request writes only in the shard and the term that it was sent to. Calls that cannot run there are returned.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from redraft.keyspace.reply_cache import RequestId
from redraft.shard.batch import Batch


class Recording(msgspec.Struct, eq=False):
    """Belongs to a proxy session until its request is answered."""

    request: RequestId
    commands: list[list[bytes]]
    segments: Sequence[Any]
    """The session's segments. They outlast it, since its batched writes do."""
    shared_reads: int = 0
    """How many reads of several clients come first."""
    logged: int = 0
    """How many leading replies the proposed entries cover."""
    planned: tuple[Batch, int] | None = None
    """The last batch with a plan, and the value of `logged` if it was proposed."""
    skipped: tuple[int, int] = (0, 0)
    """A number of leading elements of `Session.out` that are covered, and that of their replies."""
    is_cut_short: bool = False
    must_coordinate: bool = False
    """Whether the first returned call needs other shards or a locked key."""
