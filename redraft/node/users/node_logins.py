"""The accepting end of `node.transport.login`."""

from __future__ import annotations

from dataclasses import replace

from redraft.acl.user import NODE_USER_NAME, default_user
from redraft.node.base.state import NodeState, ShardState
from redraft.node.sessions.session import Session
from redraft.node.transport.handshake import NONCE_BYTES
from redraft.node.transport.login import is_valid_login

NODE_USER = replace(default_user(), name=NODE_USER_NAME)
"""The unlisted user of a node's own clients."""


class NodeLogins:
    """Issues nonces and verifies proofs."""

    def __init__(self, node: NodeState[ShardState]) -> None:
        self._node = node
        self._nonces: dict[Session, bytes] = {}
        self._private_key = b""

    def key(self) -> bytes:
        """The key for logins. A node without a peer key has a random one, which only its own sidecars get."""
        self._private_key = self._private_key or self._node.process.secret_bytes(NONCE_BYTES).hex().encode()
        return self._node.settings.peer_key or self._private_key

    def challenge(self, session: Session) -> bytes:
        """Issue a nonce for the session's next attempt."""
        self._nonces[session] = self._node.process.secret_bytes(NONCE_BYTES).hex().encode()
        return self._nonces[session]

    def verify(self, session: Session, proof: bytes) -> bool:
        """Check a proof, using up the nonce."""
        return is_valid_login(self.key(), self._nonces.pop(session, b""), proof)

    def forget(self, session: Session) -> None:
        """Drop the nonce of a closed session."""
        self._nonces.pop(session, None)
