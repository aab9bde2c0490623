"""The configuration that a node sends to its keepalive process."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import structs

from redraft.ids import NodeId
from redraft.node.base.credentials import Cluster
from redraft.node.transport.handshake import Introduction

if TYPE_CHECKING:
    import ssl


class KeepaliveConfig(msgspec.Struct, frozen=True):
    """The sidecar's identity and peers; each message replaces the last. Implements
    `node.peers.dialer.DialerIdentity`."""

    id: NodeId
    cluster_id: str
    secret: bytes
    password: bytes
    incarnation: str
    introduction: Introduction
    address: str
    may_have_legacy_peers: bool = msgspec.field(name="meets_older")
    peers: dict[NodeId, str]
    """The addresses of the other nodes."""
    tls: dict[str, Any] = {}
    """The result of `certificates.peer_options`; empty without TLS."""
    relays: dict[NodeId, NodeId] = {}
    """The relay of each peer whose direct link is broken."""
    accepted_secret: bytes = b""

    @property
    def cluster(self) -> Cluster:
        """The cluster's id and secrets, for the peer handshake."""
        return Cluster(self.cluster_id, self.secret, self.password, self.accepted_secret)

    def refusal(self, peer: NodeId, incarnation: str, run_id: str) -> str:
        """Reject no peer: any node that knows the secret may receive keepalives."""
        return ""

    def on_accepted(self, peer: NodeId, level: int) -> None:
        """Do nothing: the sidecar does not track accepted peers."""

    def without_peers(self) -> KeepaliveConfig:
        """Return the configuration without the peers: the part common to all senders."""
        return structs.replace(self, peers={}, relays={})

    def routes(self) -> set[tuple[NodeId, NodeId, str]]:
        """Return each peer, with the id and address of the node to dial: its relay or the peer itself."""
        dialed = {peer: self.relays.get(peer, peer) for peer in self.peers}
        return {(peer, first, self.peers[first]) for peer, first in dialed.items() if first in self.peers}

    def tls_context(self) -> ssl.SSLContext | None:
        """Return the TLS context for dialing peers, or None without TLS. Raises UserError."""
        if not self.tls:
            return None
        # Imported late: the module loads all options, which a cluster without TLS does not need here.
        from redraft.server.net.certificates import peer_context_of

        return peer_context_of(self.tls)


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(KeepaliveConfig).decode


def encode_config(config: KeepaliveConfig) -> bytes:
    """Serialize the configuration."""
    return _encode(config)


def decode_config(data: bytes) -> KeepaliveConfig:
    """Deserialize the configuration."""
    return _decode(data)
