"""A connection's CLIENT TRACKING options. `node.tracking` implements them."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class TrackingMode:
    """What CLIENT TRACKINGINFO reports."""

    bcast: bool = False
    optin: bool = False
    optout: bool = False
    noloop: bool = False
    prefixes: tuple[bytes, ...] = ()
    """In BCAST mode, the sorted key prefixes. The empty prefix matches every key."""
    redirect: int = 0
    """The id of the client that receives the invalidations; 0 for the connection itself."""
    is_redirect_broken: bool = False
    caching: bool = False
    """Whether CLIENT CACHING applies to the next command."""

    @property
    def tracks_next_read(self) -> bool:
        """Whether the client may cache the reply to its next command."""
        return self.caching if self.optin else not (self.optout and self.caching)
