"""The dialing side of the peer handshake (see `handshake`). The caller performs the I/O.

Send `greeting` first. Pass the reply to `on_refused` or `on_answered`, which return the next command. Then call
`on_refused`, or `on_accepted` if the peer replied OK. An error from an unauthenticated peer only fails the attempt; it
never stops this node.
"""

from __future__ import annotations

from typing import Protocol

from redraft.errors import RedraftError
from redraft.ids import NodeId
from redraft.levels import INTRODUCTIONS
from redraft.node.base.credentials import Cluster
from redraft.node.base.state import NodeState, ShardState
from redraft.node.peers.bootstrap import Founding
from redraft.node.peers.fencing import Door
from redraft.node.peers.members import Members
from redraft.node.transport.handshake import (
    OUTCAST,
    REMOVED,
    VERSION,
    GreetingError,
    Introduction,
    decode_introduction,
    encode_introduction,
    is_proof,
    proof,
)
from redraft.node.transport.link_state import Hello

NOT_SO_LONG = "wrong number of arguments"
"""The error returned by versions that do not support introductions."""


class OutcastError(RedraftError):
    """An authenticated peer has rejected this node, which must stop."""


class RemovedError(OutcastError):
    """This node must not run because it was removed from the cluster."""


class Caller(Protocol):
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
    def meets_older(self) -> bool:
        """Whether the cluster may contain versions that do not support introductions."""

    def refusal(self, peer: NodeId, incarnation: str, run_id: str) -> str:
        """The reason for rejecting the responding process as node `peer`; empty if it is accepted."""

    def on_accepted(self, peer: NodeId) -> None:
        """Record that the peer has accepted this node. Raises StorageError."""


class NodeCaller:
    """The `Caller` for the node's main process."""

    def __init__(self, node: NodeState[ShardState], door: Door, founding: Founding, members: Members) -> None:
        self._node = node
        self._door = door
        self._founding = founding
        self._members = members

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
        return self._door.introduction

    @property
    def address(self) -> str:
        return self._members.address(self.id)

    @property
    def meets_older(self) -> bool:
        return self._node.config.table.level < INTRODUCTIONS

    def refusal(self, peer: NodeId, incarnation: str, run_id: str) -> str:
        return self._members.refusal(peer, incarnation) or self._door.another_is_here(peer, run_id)

    def on_accepted(self, peer: NodeId) -> None:
        self._founding.on_let_in(peer)


class Call:
    """The state of one outbound handshake."""

    def __init__(self, caller: Caller, peer: NodeId, purpose: bytes, nonce: bytes) -> None:
        """`purpose` is FRAMES, SNAPSHOT or PULSE."""
        self._caller = caller
        self._peer = peer
        self._purpose = purpose
        self._nonce = nonce
        self._introduction: bytes | None = encode_introduction(caller.introduction)
        self._proven = False

    def greeting(self) -> list[bytes]:
        """Build the REDRAFT PEER command that opens the handshake."""
        caller = self._caller
        numbers = (b"%d" % caller.id, b"%d" % self._peer)
        words = [b"REDRAFT", b"PEER", VERSION, caller.cluster.id.encode(), *numbers, self._nonce.hex().encode()]
        return words if self._introduction is None else [*words, self._introduction]

    def on_refused(self, text: str) -> list[bytes]:
        """Handle an error reply. Returns the command to retry with, or raises GreetingError or OutcastError."""
        if OUTCAST in text and self._proven:
            kind = RemovedError if text.endswith(REMOVED) else OutcastError
            raise kind(f"node {self._peer} says: {text.partition(OUTCAST)[2]}")
        if NOT_SO_LONG in text and self._caller.meets_older and self._introduction is not None and not self._proven:
            self._introduction = None
            return self.greeting()
        raise GreetingError(f"the peer replied: {text}")

    def on_accepted(self) -> None:
        """Complete the handshake after the peer has accepted the proof. Raises StorageError."""
        self._caller.on_accepted(self._peer)

    def on_answered(self, reply: object) -> list[bytes]:
        """Verify the peer's proof, and return the REDRAFT PROOF command. Raises GreetingError."""
        caller = self._caller
        parts = 3 if self._introduction is None else 4
        if not isinstance(reply, list) or len(reply) != parts or not all(isinstance(word, bytes) for word in reply):
            raise GreetingError("unexpected handshake reply; check that the address belongs to a redraft node")
        try:
            nonces = self._nonce + bytes.fromhex(reply[0].decode("latin-1"))
        except ValueError as error:
            raise GreetingError(
                "unexpected handshake reply; check that the address belongs to a redraft node"
            ) from error
        hello = Hello(caller.id, self._peer, nonces, self._introduction)
        incarnation, its_told = reply[1].decode("latin-1"), reply[3] if parts == 4 else None
        if not is_proof(caller.cluster, b"answers", incarnation, hello, its_told, reply[2]):
            raise GreetingError(
                "it does not know the cluster's secret; check cluster-secret (or requirepass, if no secret is set)"
            )
        if refusal := caller.refusal(self._peer, incarnation, decode_introduction(its_told).run_id):
            raise GreetingError(refusal)
        self._proven = True
        own = caller.incarnation
        proved = proof(caller.cluster, b"dials", own, hello, self._introduction)
        address = caller.address.encode()
        return [b"REDRAFT", b"PROOF", own.encode(), proved, self._purpose, address]
