"""The identity and secret with which the nodes of a cluster authenticate each other."""

from __future__ import annotations

import hashlib
from functools import lru_cache
from typing import NamedTuple

PBKDF2_ITERATIONS = 100_000
"""Rounds of PBKDF2, so that each guess at a password takes some tens of milliseconds."""


@lru_cache(maxsize=8)
def stretched(password: bytes, salt: str) -> bytes:
    """Derive a key from a password."""
    return hashlib.pbkdf2_hmac("sha256", password, salt.encode(), PBKDF2_ITERATIONS)


class Cluster(NamedTuple):
    """The id and credentials of a node's cluster."""

    id: str
    secret: bytes
    password: bytes = b""
    """`requirepass`; it may change while the node runs."""

    def key(self, *, introduced: bool) -> bytes:
        """The key for proofs. Older versions, which do not introduce themselves, never use the password as the key."""
        if self.secret or not self.password or not introduced:
            return self.secret
        return stretched(self.password, self.id)
