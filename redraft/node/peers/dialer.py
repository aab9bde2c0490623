"""The dialing side of the peer handshake (see `handshake`). The caller performs the I/O.

Send `hello_command` first. Pass the reply to `on_refused` or `on_answered`, which return the next command. Then call
`on_refused`, or `on_accepted` if the peer replied OK. An error from an unauthenticated peer only fails the attempt; it
never stops this node.
"""

from __future__ import annotations

from typing import Protocol

from redraft.error_codes import FENCED, REMOVED
from redraft.errors import RedraftError
from redraft.ids import NodeId
from redraft.levels import INTRODUCTIONS
from redraft.node.base.credentials import Cluster
from redraft.node.base.state import NodeState, ShardState
from redraft.node.peers.bootstrap import Bootstrap
from redraft.node.peers.fencing import Fencing
from redraft.node.peers.members import Members
from redraft.node.transport.handshake import (
    VERSION,
    HandshakeError,
    Introduction,
    decode_introduction,
    encode_introduction,
    proof,
    verify_proof,
)
from redraft.node.transport.key_mismatch import explain_bad_proof
from redraft.node.transport.link_state import Hello

LEGACY_ARITY_ERROR = "wrong number of arguments"
"""The error returned by versions that do not support introductions."""


class FencedError(RedraftError):
    """An authenticated peer has rejected this node, which must stop."""


class RemovedError(FencedError):
    """This node must not run because it was removed from the cluster."""


class DialerIdentity(Protocol):
    """The dialing node's identity and callbacks. Implemented by the main process and the keepalive sidecar."""

    @property
    def id(self) -> NodeId: ...

    @property
    def cluster(self) -> Cluster: ...

    @property
    def incarnation(self) -> str: ...

    @property
    def introduction(self) -> Introduction: ...

    @property
    def address(self) -> str: ...

    @property
    def may_have_legacy_peers(self) -> bool:
        """Whether the cluster may contain versions that do not support introductions."""

    def refusal(self, peer: NodeId, incarnation: str, run_id: str) -> str:
        """The reason for rejecting the responding process as node `peer`; empty if it is accepted."""

    def on_accepted(self, peer: NodeId, level: int) -> None:
        """Record that the peer, which supports feature `level`, has accepted this node. Raises StorageError."""


class NodeDialer:
    """The `DialerIdentity` for the node's main process."""

    def __init__(self, node: NodeState[ShardState], fencing: Fencing, bootstrap: Bootstrap, members: Members) -> None:
        self._node = node
        self._fencing = fencing
        self._bootstrap = bootstrap
        self._members = members
        self.run_ids: dict[NodeId, str] = {}
        """The process that last answered a handshake as each peer."""

    @property
    def id(self) -> NodeId:
        return self._node.id

    @property
    def cluster(self) -> Cluster:
        return self._node.cluster

    @property
    def incarnation(self) -> str:
        return self._members.incarnation

    @property
    def introduction(self) -> Introduction:
        return self._fencing.introduction

    @property
    def address(self) -> str:
        return self._members.address(self.id)

    @property
    def may_have_legacy_peers(self) -> bool:
        return self._node.config.metadata.level < INTRODUCTIONS

    def refusal(self, peer: NodeId, incarnation: str, run_id: str) -> str:
        self.run_ids[peer] = run_id
        return self._members.rejection_reason(peer, incarnation) or self._fencing.duplicate_reason(peer, run_id)

    def on_accepted(self, peer: NodeId, level: int) -> None:
        self._members.supported_levels[peer] = level
        self._bootstrap.on_accepted(peer)


class OutboundHandshake:
    """The state of one outbound handshake."""

    def __init__(self, dialer: DialerIdentity, peer: NodeId, purpose: bytes, nonce: bytes) -> None:
        """`purpose` is FRAMES, SNAPSHOT, PULSE or a `relay_purpose`."""
        self._dialer = dialer
        self._peer = peer
        self._purpose = purpose
        self._nonce = nonce
        self._introduction: bytes | None = encode_introduction(dialer.introduction)
        self._peer_level = 0
        self._proven = False

    def hello_command(self) -> list[bytes]:
        """Build the REDRAFT PEER command that opens the handshake."""
        dialer = self._dialer
        numbers = (b"%d" % dialer.id, b"%d" % self._peer)
        argv = [b"REDRAFT", b"PEER", VERSION, dialer.cluster.id.encode(), *numbers, self._nonce.hex().encode()]
        return argv if self._introduction is None else [*argv, self._introduction]

    def on_refused(self, text: str) -> list[bytes]:
        """Handle an error reply. Returns the command to retry with, or raises HandshakeError or FencedError."""
        if FENCED in text and self._proven:
            kind = RemovedError if text.endswith(REMOVED) else FencedError
            raise kind(f"node {self._peer} says: {text.partition(FENCED)[2]}")
        if (
            LEGACY_ARITY_ERROR in text
            and self._dialer.may_have_legacy_peers
            and self._introduction is not None
            and not self._proven
        ):
            self._introduction = None
            return self.hello_command()
        raise HandshakeError(f"the peer replied: {text}")

    def on_accepted(self) -> None:
        """Complete the handshake after the peer has accepted the proof. Raises StorageError."""
        self._dialer.on_accepted(self._peer, self._peer_level)

    def on_answered(self, reply: object) -> list[bytes]:
        """Verify the peer's proof, and return the REDRAFT PROOF command. Raises HandshakeError."""
        dialer = self._dialer
        parts = 3 if self._introduction is None else 4
        if not isinstance(reply, list) or len(reply) != parts or not all(isinstance(word, bytes) for word in reply):
            raise HandshakeError("unexpected handshake reply; check that the address belongs to a redraft node")
        try:
            nonces = self._nonce + bytes.fromhex(reply[0].decode("latin-1"))
        except ValueError as error:
            raise HandshakeError(
                "unexpected handshake reply; check that the address belongs to a redraft node"
            ) from error
        hello = Hello(dialer.id, self._peer, nonces, self._introduction)
        incarnation = reply[1].decode("latin-1")
        peer_introduction = reply[3] if parts == 4 else None

        def is_valid_for(cluster: Cluster) -> bool:
            return verify_proof(cluster, b"answers", incarnation, hello, peer_introduction, reply[2])

        if not is_valid_for(dialer.cluster):
            raise HandshakeError(explain_bad_proof(dialer.cluster, f"node {self._peer}", is_valid_for))
        introduction = decode_introduction(peer_introduction)
        if refusal := dialer.refusal(self._peer, incarnation, introduction.run_id):
            raise HandshakeError(refusal)
        self._proven = True
        self._peer_level = introduction.level
        own = dialer.incarnation
        own_proof = proof(dialer.cluster, b"dials", own, hello, self._introduction)
        address = dialer.address.encode()
        return [b"REDRAFT", b"PROOF", own.encode(), own_proof, self._purpose, address]
