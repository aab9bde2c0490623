"""The handshake by which nodes authenticate each other.

A link starts as an ordinary connection to the client port and carries frames in one direction, so every node dials
every other. The dialer sends its identity and a nonce. The responder replies with its own nonce and proves that it
knows the cluster secret; then the dialer does the same. A proof is an HMAC-SHA256 over both nonces and both identities,
so the secret is never sent, and a proof cannot be replayed or reflected.

```
→ REDRAFT PEER version cluster-id node-id to-node-id nonce introduction
← [nonce, incarnation, responder's proof, introduction]
→ REDRAFT PROOF incarnation proof FRAMES address
← OK
→ frames (see `framing`)
```

Versions before feature level 2 do not support the `Introduction`. They reply "wrong number of arguments", and the
dialer retries without it. A hello without an introduction gets a reply without one, until the cluster metadata shows
that all nodes support it.

If `cluster-secret` is unset, `requirepass` serves as the secret; otherwise anyone could bypass the password by
connecting as a node. Passwords are weak keys, and anyone who knows the cluster id can obtain a proof, so the password
is stretched to slow down guessing. During a rotation, both sides also accept proofs of `cluster-secret-accepted`.

The protocol version changes only for incompatible changes, and nodes with different versions reject each other.
Additions that can be ignored or gated by a feature level (`levels`) do not change it.

The dialer sends its address because a newly admitted node may not know any current member, and could not otherwise
reply to its leader. With SNAPSHOT instead of FRAMES, the connection carries a snapshot, which must not delay heartbeats
(see `server.transfer.snapshots`). With PULSE, it carries keepalives (see `keepalive`). With `RELAY <id>`, it leads
to that member (see `node.peers.routes`).
"""

from __future__ import annotations

import hashlib
import hmac
from typing import NamedTuple

import msgspec

from redraft.errors import CommandError, RedraftError
from redraft.ids import NodeId
from redraft.node.base.credentials import Cluster
from redraft.node.transport.link_state import Hello

VERSION = b"7"
NONCE_BYTES = 16
RELAY = b"RELAY "

REFUSED = "ERR peer connection rejected: "


class HandshakeError(RedraftError):
    """The handshake with a peer failed."""


class Introduction(msgspec.Struct, frozen=True, array_like=True):
    """Additional handshake data about a node, covered by its proof."""

    run_id: str = ""
    """Random at each start; distinguishes two processes that run on copies of one data directory."""
    level: int = 0
    """The highest feature level the node supports; 0 from versions before level 19."""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Introduction).decode


def relay_purpose(target: NodeId) -> bytes:
    """The purpose that asks the responder to relay the connection to another member."""
    return RELAY + b"%d" % target


def encode_introduction(introduction: Introduction) -> bytes:
    """The bytes of an introduction, as they are sent and covered by the proof."""
    return _encode(introduction)


def decode_introduction(introduction_bytes: bytes | None) -> Introduction:
    """Decode an introduction; older versions send none. Raises HandshakeError."""
    if introduction_bytes is None:
        return Introduction()
    try:
        return _decode(introduction_bytes)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise HandshakeError("malformed introduction in the handshake") from error


def proof(cluster: Cluster, role: bytes, incarnation: str, hello: Hello, introduction_bytes: bytes | None) -> bytes:
    """A proof that a node with this incarnation and introduction knows the secret. `role` is b"dials" or b"answers"."""
    text = _statement(cluster, role, incarnation, hello, introduction_bytes)
    return cluster.sign(text, introduced=introduction_bytes is not None)


def _statement(
    cluster: Cluster, role: bytes, incarnation: str, hello: Hello, introduction_bytes: bytes | None
) -> bytes:
    names = [role, cluster.id.encode(), b"%d" % hello.sender, b"%d" % hello.to, incarnation.encode()]
    return b" ".join(
        [
            *names,
            hello.nonces.hex().encode(),
            *([] if introduction_bytes is None else [introduction_bytes.hex().encode()]),
        ]
    )


class Responder(NamedTuple):
    """The identity and credentials of the node that answers a handshake."""

    cluster: Cluster
    node: NodeId
    incarnation: str
    introduction: Introduction
    accepts_legacy: bool
    """Whether the cluster may have nodes of versions that do not introduce themselves."""


def answer_hello(own: Responder, argv: list[bytes], nonce: bytes) -> tuple[Hello, list[bytes]]:
    """Validate a dialer's hello. Returns the Hello that its proof must match, and the reply. Raises CommandError."""
    version, cluster_id, sender, to, their_nonce, *introduced = argv
    if version != VERSION:
        raise CommandError(
            f"{REFUSED}it uses protocol version {version.decode('latin-1')}, this node uses {VERSION.decode()}"
        )
    if cluster_id.decode("latin-1") != own.cluster.id:
        raise CommandError(f"{REFUSED}it belongs to another cluster")
    introduction_bytes = introduced[0] if introduced else None
    try:
        nonces = bytes.fromhex(their_nonce.decode("latin-1")) + nonce
        hello = Hello(NodeId(int(sender)), NodeId(int(to)), nonces, introduction_bytes)
        decode_introduction(introduction_bytes)
    except (ValueError, HandshakeError) as error:
        raise CommandError(f"{REFUSED}malformed handshake") from error
    if hello.sender < 1:
        raise CommandError(f"{REFUSED}malformed handshake")
    if hello.to != own.node or len(hello.nonces) != 2 * NONCE_BYTES:
        raise CommandError(f"{REFUSED}it expects node {hello.to}, but this is node {own.node}")
    if hello.sender == own.node:
        raise CommandError(f"{REFUSED}it has this node's id")
    if introduction_bytes is None and not own.accepts_legacy:
        raise CommandError(f"{REFUSED}its version is older than the cluster's feature level; upgrade it")
    own_introduction = None if introduction_bytes is None else encode_introduction(own.introduction)
    own_proof = proof(own.cluster, b"answers", own.incarnation, hello, own_introduction)
    reply = [nonce.hex().encode(), own.incarnation.encode(), own_proof]
    return hello, reply if own_introduction is None else [*reply, own_introduction]


def verify_proof(
    cluster: Cluster, role: bytes, incarnation: str, hello: Hello, introduction_bytes: bytes | None, given: object
) -> bool:
    """Verify a proof in constant time."""
    text = _statement(cluster, role, incarnation, hello, introduction_bytes)
    return cluster.verify(text, given, introduced=introduction_bytes is not None)


def join_proof(secret: bytes, address: str, incarnation: str) -> bytes:
    """Compute the proof that a joining node knows the secret."""
    return hmac.new(secret, f"join {address} {incarnation}".encode(), hashlib.sha256).hexdigest().encode()
