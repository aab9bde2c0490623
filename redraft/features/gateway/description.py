"""What a starting gateway needs to know of its cluster: the reply to REDRAFT GATEWAY.

The reply has a proof of the peer key over the gateway's nonce and the description, which defines the users.
"""

from __future__ import annotations

import msgspec

from redraft.ids import Index, NodeId
from redraft.keyspace.replication import INITIAL, ReplicationState
from redraft.node.base.credentials import Cluster
from redraft.node.base.state import NodeState, ShardState
from redraft.node.transport.handshake import HandshakeError
from redraft.node.transport.key_mismatch import explain_bad_proof
from redraft.raft.messages import Entry

WRONG_KEY = "the gateway needs the cluster's cluster-secret, or its requirepass if there is no secret"
"""A member's refusal. Gateways recognize this text, and say which of their options is missing or wrong."""


class ClusterDescription(msgspec.Struct, frozen=True, array_like=True):
    """A cluster, as one member sees it."""

    cluster_id: str
    member: NodeId
    first_voters: tuple[NodeId, ...]
    first_shards: int
    shards: int
    entries: list[Entry]
    """The committed metadata log."""
    passwords: tuple[bytes, ...] | None
    """The hashes of the default user's passwords; None if it needs none."""
    settings: dict[str, str] = {}
    replication: ReplicationState = INITIAL
    """The newest state that the member knows. Older versions do not send it."""


def describe(node: NodeState[ShardState], nonce: bytes, replication: ReplicationState = INITIAL) -> list[bytes]:
    """Return the encoded description and its proof. Raises CompactedError if the metadata log is corrupt."""
    raft, table, default = node.config.raft, node.config.metadata, node.users.default
    description = ClusterDescription(
        node.cluster.id,
        node.id,
        raft.first_conf.voters,
        table.first_shards or len(table.shards),
        len(table.shards),
        raft.committed_after(Index(0)),
        None if default.nopass else default.passwords,
        table.settings.values,
        replication,
    )
    body = msgspec.msgpack.encode(description)
    return [body, node.cluster.sign(_statement(nonce, body))]


def read_description(
    reply: object, nonce: bytes, secret: bytes, password: bytes, accepted: bytes = b""
) -> ClusterDescription:
    """Verify and decode the result of `describe`. Raises HandshakeError."""
    try:
        body, proof = msgspec.convert(reply, tuple[bytes, bytes])
        description = msgspec.msgpack.decode(body, type=ClusterDescription)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise HandshakeError("unexpected reply to REDRAFT GATEWAY") from error

    def is_valid_for(cluster: Cluster) -> bool:
        return cluster.verify(_statement(nonce, body), proof)

    own = Cluster(description.cluster_id, secret, password, accepted)
    if not is_valid_for(own):
        raise HandshakeError(explain_bad_proof(own, "the cluster", is_valid_for))
    return description


def _statement(nonce: bytes, body: bytes) -> bytes:
    return b" ".join([b"describes", nonce.hex().encode(), body])
