"""CLIENT NO-TOUCH: sessions whose reads do not count as key accesses."""

from __future__ import annotations

from typing import NamedTuple

from redraft.commands.access_recorder import TouchExemptions
from redraft.ids import NodeId
from redraft.node.sessions.session import Segment, Session

NO_TOUCH_FLAG = "no-touch"
"""A member of `Session.flags`."""


class NoTouchOwner(NamedTuple):
    """The owner of a reply in a cross-shard batch, if its client has the flag. Other owners are plain tuples."""

    node: NodeId
    session: int


def enable_exemptions(exemptions: TouchExemptions) -> None:
    """Make a node check the owners of its reads from now on."""
    exemptions.includes = _is_exempt


def set_no_touch(exemptions: TouchExemptions, session: Session, enabled: bool) -> None:
    """Set or clear the flag of a session, given its node's exemptions."""
    if enabled:
        session.flags.add(NO_TOUCH_FLAG)
        enable_exemptions(exemptions)
    else:
        session.flags.discard(NO_TOUCH_FLAG)


def _is_exempt(owner: object) -> bool:
    session = owner.session if type(owner) is Segment else owner
    return NO_TOUCH_FLAG in session.flags if isinstance(session, Session) else type(owner) is NoTouchOwner
