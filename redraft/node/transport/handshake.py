"""How nodes come to trust each other.

A link begins as a client connection, on the port of clients, and carries frames one way: a node dials every other to
say what it has to say. The one that dials tells its name and a nonce; the one that answers proves with another nonce
that it knows the cluster's secret, and asks the same. The secret itself is never sent (HMAC-SHA256 over both nonces and
both names), and an answer cannot be used a second time or in the other direction.

```
→ REDRAFT PEER version cluster-id node-id to-node-id nonce introduction
                                                  ← [nonce, incarnation, proof of the one that answers, introduction]
→ REDRAFT PROOF incarnation proof FRAMES address                 ← OK, and frames from then on:
→ length (4 bytes, little endian), frame (see `frames`)
```

Versions before feature level 2 know no introductions (`Introduction`). Such a node answers one with "wrong number of
arguments", and is greeted again without it. A greeting without an introduction is answered without one, until the table
says that all nodes know them.

Without a `cluster-secret` the password (`requirepass`) is the secret, if there is one: else anyone who is kept out as a
client would come in as a node. A password is weaker than a secret should be, and anyone who names the cluster is shown
a proof made with it: so it is stretched first, which makes guessing slow.

The version changes only where nodes of two versions could not understand each other; they refuse each other then. What
they can pass over, or ask the feature level for (`levels`), does not change it.

The address is where the one that dials is to be reached: a node that was admitted a moment ago may know nobody else of
the cluster as it is now, and could not answer its leader. With SNAPSHOT in place of FRAMES the bytes of a snapshot
follow (see `server.transfer.snapshots`), which shall not hold up heartbeats; with PULSE the node's pulse (see `pulse`).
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

REFUSED = "ERR this node does not take that peer: "
OUTCAST = "OUTCAST this node does not take that peer any more: "
"""How the refusal begins for a node that has proved who it is and must stop, since the cluster has it no more."""
REMOVED = "was removed from the cluster"
"""How that refusal ends if the node was removed for good; there are other reasons."""


class GreetingError(RedraftError):
    """A node could not be greeted."""


class Introduction(msgspec.Struct, frozen=True, array_like=True):
    """What a node tells of itself beside its name. Its proof covers the introduction, too."""

    run_id: str = ""
    """Drawn at each start: two processes that are one node, by their directories, are told apart by it."""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Introduction).decode


def encode_introduction(introduction: Introduction) -> bytes:
    """The bytes of an introduction, as they are sent and covered by the proof."""
    return _encode(introduction)


def decode_introduction(told: bytes | None) -> Introduction:
    """Decode an introduction; older versions send none. Raises GreetingError."""
    if told is None:
        return Introduction()
    try:
        return _decode(told)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise GreetingError("its introduction cannot be read") from error


def proof(cluster: Cluster, role: bytes, incarnation: str, hello: Hello, told: bytes | None) -> bytes:
    """A proof that a node with this incarnation and introduction knows the secret. `role` is b"dials" or b"answers"."""
    names = [role, cluster.id.encode(), b"%d" % hello.sender, b"%d" % hello.to, incarnation.encode()]
    text = b" ".join([*names, hello.nonces.hex().encode(), *([] if told is None else [told.hex().encode()])])
    key = cluster.key(introduced=told is not None)
    return hmac.new(key, text, hashlib.sha256).hexdigest().encode()


class Answerer(NamedTuple):
    """The node that is greeted, as far as the greeting needs it."""

    cluster: Cluster
    node: NodeId
    incarnation: str
    introduction: Introduction
    takes_older: bool
    """Whether the cluster may have nodes of versions that do not introduce themselves."""


def answer_hello(own: Answerer, argv: list[bytes], nonce: bytes) -> tuple[Hello, list[bytes]]:
    """Check the greeting of a node that dials. Returns the Hello that its proof must match, and the reply. Raises
    CommandError."""
    version, cluster_id, sender, to, their_nonce, *introduced = argv
    if version != VERSION:
        raise CommandError(f"{REFUSED}it speaks version {version.decode('latin-1')}, this node {VERSION.decode()}")
    if cluster_id.decode("latin-1") != own.cluster.id:
        raise CommandError(f"{REFUSED}it is of another cluster")
    told = introduced[0] if introduced else None
    try:
        nonces = bytes.fromhex(their_nonce.decode("latin-1")) + nonce
        hello = Hello(NodeId(int(sender)), NodeId(int(to)), nonces, told)
        decode_introduction(told)
    except (ValueError, GreetingError) as error:
        raise CommandError(f"{REFUSED}its greeting cannot be read") from error
    if hello.sender < 1:
        raise CommandError(f"{REFUSED}its greeting cannot be read")
    if hello.to != own.node or len(hello.nonces) != 2 * NONCE_BYTES:
        raise CommandError(f"{REFUSED}it looks for node {hello.to}, and this is node {own.node}")
    if hello.sender == own.node:
        raise CommandError(f"{REFUSED}it has this node's id")
    if told is None and not own.takes_older:
        raise CommandError(f"{REFUSED}it does not introduce itself: its version is older than the cluster's")
    said = None if told is None else encode_introduction(own.introduction)
    proved = proof(own.cluster, b"answers", own.incarnation, hello, said)
    reply = [nonce.hex().encode(), own.incarnation.encode(), proved]
    return hello, reply if said is None else [*reply, said]


def is_proof(cluster: Cluster, role: bytes, incarnation: str, hello: Hello, told: bytes | None, given: object) -> bool:
    """Whether a proof is right."""
    right = proof(cluster, role, incarnation, hello, told)
    return isinstance(given, bytes) and hmac.compare_digest(right, given)


def join_proof(secret: bytes, address: str, incarnation: str) -> bytes:
    """Shows that a node that wants to join knows the secret."""
    return hmac.new(secret, f"join {address} {incarnation}".encode(), hashlib.sha256).hexdigest().encode()
