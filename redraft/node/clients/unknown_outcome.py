"""`on-unknown-outcome close`: a client loses its connection in place of an answer that only tells of a lost leader.

Libraries know errors as a command's result, and have no idea of `-UNKNOWN`: a job queue takes it for the failure of a
job. A broken connection they know from Redis: they connect again, and repeat what their users allow them to repeat.

The loss of a leader affects all that a client has sent since, so such answers come last, never between others.
"""

from __future__ import annotations

from typing import Any

from redraft.commands.errors import UNBLOCKED_BY_CHANGE
from redraft.errors import CommandError
from redraft.resp.encoder import encode
from redraft.shard.shard import NOT_PROPOSED, UNKNOWN_OUTCOME

NO_LEADER = "CLUSTERDOWN no leader was found in time: the command was not executed"
IS_MOVING = "CLUSTERDOWN the slot is on its way to another shard, which takes too long"
"""The error for slots whose move takes too long, as it does when one of the two shards has no leader."""

_TEXTS = {UNKNOWN_OUTCOME, NOT_PROPOSED, NO_LEADER, IS_MOVING, UNBLOCKED_BY_CHANGE}
_ENCODED = tuple(encode(CommandError(text), 2) for text in sorted(_TEXTS))


def tells_of_lost_leader(reply: Any) -> bool:
    """Whether a reply only tells of a lost leader."""
    return type(reply) is CommandError and reply.text in _TEXTS


def mentions_lost_leader(data: bytes) -> bool:
    """Whether any of some encoded replies may tell of a lost leader; a value may hold the same bytes."""
    return any(each in data for each in _ENCODED)


def ends_with_lost_leader(data: bytes) -> bool:
    """Whether the last of some encoded replies only tells of a lost leader."""
    return data.endswith(_ENCODED)


def without_lost_leader(data: bytes) -> bytes:
    """The encoded replies that stand before the first one which only tells of a lost leader."""
    while (answer := next((each for each in _ENCODED if data.endswith(each)), None)) is not None:
        data = data[: -len(answer)]
    return data
