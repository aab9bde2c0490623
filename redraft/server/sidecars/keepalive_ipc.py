"""What a node tells the process that its pulse leaves from: whom to reach, and as whom."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import structs

from redraft.ids import NodeId
from redraft.node.base.credentials import Cluster
from redraft.node.transport.handshake import Introduction

if TYPE_CHECKING:
    import ssl


class Orders(msgspec.Struct, frozen=True):
    """All that the process of the pulse must know. Later orders replace earlier ones. Implements
    `node.peers.dialer.Caller`."""

    id: NodeId
    cluster_id: str
    secret: bytes
    password: bytes
    incarnation: str
    introduction: Introduction
    address: str
    meets_older: bool
    peers: dict[NodeId, str]
    """The addresses of the other nodes."""
    tls: dict[str, Any] = {}
    """The options that the certificates are read by, under their attributes' names; none for links without TLS."""

    @property
    def cluster(self) -> Cluster:
        """As `node.transport.handshake` has it."""
        return Cluster(self.cluster_id, self.secret, self.password)

    def refusal(self, peer: NodeId, incarnation: str, run_id: str) -> str:
        """Refuse no peer: any node that knows the secret may receive the pulse."""
        return ""

    def on_accepted(self, peer: NodeId) -> None:
        """Do nothing: the pulse need not know that a peer was accepted."""

    def but_for_peers(self) -> Orders:
        """These orders without the peers: the part that all pulses share."""
        return structs.replace(self, peers={})

    def tls_context(self) -> ssl.SSLContext | None:
        """What the others are dialled with; None without TLS. Raises UserError."""
        if not self.tls:
            return None
        # Imported late: the module loads all options, which a cluster without TLS does not need here.
        from redraft.server.net.certificates import peer_context_of

        return peer_context_of(self.tls)


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Orders).decode


def encode_orders(orders: Orders) -> bytes:
    """The bytes of orders."""
    return _encode(orders)


def decode_orders(data: bytes) -> Orders:
    """The orders that bytes say."""
    return _decode(data)
