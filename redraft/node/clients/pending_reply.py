"""A reply that is not known yet when its command's handler returns.

A command inside MULTI cannot block. Its handler returns a placeholder instead, which is encoded like any other reply.
The session's replies are held until the placeholder has been replaced.
"""

from __future__ import annotations

from typing import Any

from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.session import HOLDS_PENDING, Session
from redraft.resp.encoder import encode
from redraft.resp.reply import Encoded


class PendingReply:
    """A client's reply that is filled in later."""

    def __init__(self, registry: SessionRegistry, session: Session, token: bytes) -> None:
        """`token` is text that occurs nowhere else in the session's output."""
        self._registry = registry
        self._session = session
        self.placeholder = Encoded(b"+2%b\r\n" % token, b"+3%b\r\n" % token)
        self._hold = session.hold_replies(HOLDS_PENDING)

    def resolve(self, reply: Any) -> None:
        """Replace the placeholder, whether or not it has been encoded yet."""
        session, placeholder = self._session, self.placeholder
        resp2, resp3 = encode(reply, 2), encode(reply, 3)
        for parts in (session.out, *(segment.parts for segment in session.segments)):
            parts[:] = [part.replace(placeholder.resp2, resp2).replace(placeholder.resp3, resp3) for part in parts]
        placeholder.resp2, placeholder.resp3 = resp2, resp3
        self._registry.release_replies(self._hold)
