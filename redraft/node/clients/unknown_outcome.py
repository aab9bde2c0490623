"""`on-unknown-outcome close`: disconnect a client instead of sending it a lost-leader error.

Client libraries do not know `-UNKNOWN` and treat it as a definite failure, so a job queue would fail the job. They do
handle a broken connection: they reconnect, and retry as configured.

Leader loss affects all of a client's later commands too, so these errors always come last in a response. Nodes compare
their texts byte for byte, including across versions.
"""

from __future__ import annotations

from typing import Any

from redraft.commands.errors import UNBLOCKED_BY_CHANGE
from redraft.error_codes import IS_MOVING, NO_LEADER, NOT_PROPOSED, UNKNOWN_OUTCOME
from redraft.errors import CommandError
from redraft.resp.encoder import encode

_TEXTS = {UNKNOWN_OUTCOME, NOT_PROPOSED, NO_LEADER, IS_MOVING, UNBLOCKED_BY_CHANGE}
_ENCODED = tuple(encode(CommandError(text), 2) for text in sorted(_TEXTS))


def is_lost_leader_error(reply: Any) -> bool:
    """Whether a reply is a lost-leader error."""
    return type(reply) is CommandError and reply.text in _TEXTS


def may_contain_lost_leader(data: bytes) -> bool:
    """Whether encoded replies may contain a lost-leader error. A value with the same bytes also matches."""
    return any(each in data for each in _ENCODED)


def ends_with_lost_leader(data: bytes) -> bool:
    """Whether encoded replies end with a lost-leader error."""
    return data.endswith(_ENCODED)


def without_lost_leader(data: bytes) -> bytes:
    """Strip trailing lost-leader errors from encoded replies."""
    while (answer := next((each for each in _ENCODED if data.endswith(each)), None)) is not None:
        data = data[: -len(answer)]
    return data
