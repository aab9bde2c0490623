"""REDRAFT subcommands for cluster membership and leadership (see `sharding/placement/membership.py`)."""

from __future__ import annotations

import hmac
from functools import partial
from typing import Any

from redraft.acl.user import NODE_USER_NAME
from redraft.commands import parse
from redraft.commands.table import command
from redraft.common.addresses import REDACTED, split_address
from redraft.errors import CommandError
from redraft.ids import NodeId
from redraft.levels import FIRST, PEER_QUERIES
from redraft.node.commands.reply_later import reply_later
from redraft.node.node import SessionContext
from redraft.node.transport.handshake import join_proof
from redraft.node.transport.key_mismatch import missing_secret, wrong_secret
from redraft.resp.reply import OK, Map
from redraft.sharding.placement.placement import Placement

_FLAGS = "noscript no_multi admin"


def _node_id(word: bytes) -> NodeId:
    return NodeId(parse.integer_in(word, 1, (1 << 63) - 1, "ERR node id must be a positive integer"))


def _explain_bad_join(secret: bytes, *, is_keyless: bool) -> str:
    """Why a cluster with this `cluster-secret` refuses a proof, which the joining node may have made without one."""
    if is_keyless:
        return missing_secret(having="the cluster", lacking="the joining node")
    if not secret:
        return missing_secret(having="the joining node", lacking="the cluster")
    return wrong_secret("the joining node", "the cluster")


@command(
    "REDRAFT JOIN", -5, _FLAGS, group="server", since="7.0.0", acl="admin dangerous",
    summary="Add the node at an address as a learner (sent by the joining node)", secrets=lambda argv: [4],
)  # fmt: skip
def join(context: SessionContext, argv: list[bytes]) -> Any:
    node = context.node
    if node.settings.tls_cluster and not context.session.details.encrypted:
        raise CommandError("ERR this cluster requires TLS between nodes (tls-cluster)")
    address = argv[2].decode("latin-1")
    incarnation = argv[3].decode("latin-1")
    try:
        split_address(address)
    except ValueError as error:
        raise CommandError(f"ERR {error}") from None
    node.network.admitting_peer.emit("ERR ")
    secrets = [node.cluster.secret]
    if node.cluster.accepted:
        secrets.append(node.cluster.accepted)
        if context.session.user == NODE_USER_NAME:  # a node whose key is its requirepass proves it only by the login
            secrets.append(b"")
    if not any(hmac.compare_digest(argv[4], join_proof(secret, address, incarnation)) for secret in secrets):
        is_keyless = hmac.compare_digest(argv[4], join_proof(b"", address, incarnation))
        raise CommandError(f"ERR {_explain_bad_join(node.cluster.secret, is_keyless=is_keyless)}")
    level = FIRST
    if len(argv) > 5:
        level = parse.integer_in(argv[5], FIRST, (1 << 31) - 1, "ERR feature level must be a positive integer")
    return node.features[Placement].membership.join(context.session, address, incarnation, level)


@command(
    "REDRAFT REMOVE", 3, _FLAGS, group="server", since="7.0.0", acl="admin dangerous",
    summary="Remove a node from the cluster, even if it is down",
)  # fmt: skip
def remove(context: SessionContext, argv: list[bytes]) -> Any:
    return context.node.features[Placement].membership.remove(context.session, _node_id(argv[2]))


@command(
    "REDRAFT REPLACE", 4, _FLAGS, group="server", since="7.0.0", acl="admin dangerous",
    summary="Replace a node with one that has already joined, in one membership change",
)  # fmt: skip
def replace(context: SessionContext, argv: list[bytes]) -> Any:
    return context.node.features[Placement].membership.remove(context.session, _node_id(argv[2]), _node_id(argv[3]))


@command(
    "REDRAFT TABLE", -2, _FLAGS, group="server", since="7.0.0", acl="admin dangerous",
    summary="Return this node's copy of the cluster metadata, at the latest or the given version",
    traits="while_unconfirmed",
)  # fmt: skip
def table(context: SessionContext, argv: list[bytes]) -> Any:
    tables = context.node.config.versions
    version = len(tables) - 1
    if len(argv) > 2:
        version = parse.integer_in(argv[2], 0, version, f"ERR version must be between 0 and {version}")
    found = tables[version]
    settings = {name: REDACTED if name == "rename-command" else text for name, text in found.settings.values.items()}
    nodes = [
        Map(
            [
                (b"id", node),
                (b"address", record.address.encode()),
                (b"incarnation", record.incarnation.encode()),
                (b"leaving", int(record.leaving)),
                (b"successor", record.successor or None),
                (b"level", record.level),
            ]
        )
        for node, record in found.nodes.items()
    ]
    shards = [
        Map(
            [
                (b"id", group),
                (b"slots", [f"{first}-{last}".encode() for first, last in shard.slots]),
                (b"replicas", list(shard.replicas)),
                (b"leaving", list(shard.leaving)),
                (b"left", list(shard.left)),
            ]
        )
        for group, shard in found.listed_shards().items()
    ]
    return Map(
        [
            (b"version", found.version),
            (b"level", found.level),
            (b"nodes", nodes),
            (b"shards", shards),
            (b"moves", list(found.moves)),
            (b"last-move", found.last_move),
            (b"replicas", found.replication_factor),
            (b"settings", Map([(name.encode(), text.encode()) for name, text in sorted(settings.items())])),
            (b"kept-whole", [group for group in found.listed_shards() if group in found.kept_whole]),
        ]
    )


@command(
    "REDRAFT LEADERS", 2, _FLAGS, group="server", since="7.0.0", acl="admin dangerous",
    summary="List the recent leader changes seen by this node, with their reasons", traits="while_unconfirmed",
)  # fmt: skip
def leaders(context: SessionContext, argv: list[bytes]) -> Any:
    changes = [
        (change, shard_ctx.shard.group)
        for shard_ctx in context.node.listed_shards()
        for change in shard_ctx.leadership.changes.recent
    ]
    return [
        Map(
            [
                (b"time-ms", change.time_ms),
                (b"shard", group),
                (b"leader-id", change.leader),
                (b"term", change.term),
                (b"reason", change.reason.encode()),
            ]
        )
        for change, group in sorted(changes, reverse=True)
    ]


@command(
    "REDRAFT PROMOTE", 3, _FLAGS, group="server", since="7.0.0", acl="admin dangerous",
    summary="Promote a caught-up learner to voter", traits="for_leader",
)  # fmt: skip
def promote(context: SessionContext, argv: list[bytes]) -> Any:
    return context.node.features[Placement].membership.promote(context.session, _node_id(argv[2]))


@command(
    "REDRAFT TRANSFER", 3, _FLAGS, group="server", since="7.0.0", acl="admin dangerous",
    summary="Transfer leadership to another voter", traits="for_leader while_unconfirmed",
)  # fmt: skip
def transfer(context: SessionContext, argv: list[bytes]) -> Any:
    return context.node.features[Placement].membership.transfer(_node_id(argv[2]))


@command(
    "REDRAFT TRANSFER-SHARD", 4, _FLAGS, group="server", since="7.0.0", acl="admin dangerous", level=PEER_QUERIES,
    summary="Make a node the leader of a shard, and exempt the shard from leader balancing while it leads",
    traits="while_unconfirmed",
)  # fmt: skip
def transfer_shard(context: SessionContext, argv: list[bytes]) -> Any:
    group = parse.integer_in(argv[2], 1, (1 << 63) - 1, "ERR shard id must be a positive integer")
    target = _node_id(argv[3])
    transfers = context.node.features[Placement].leader_transfers
    return reply_later(
        context, partial(transfers.transfer, group, target), lambda error: CommandError(error) if error else OK
    )


@command(
    "REDRAFT LEAVE", 2, _FLAGS, group="server", since="7.0.0", acl="admin dangerous",
    summary="Remove this node from the cluster",
)  # fmt: skip
def leave(context: SessionContext, argv: list[bytes]) -> Any:
    return context.node.features[Placement].membership.remove(context.session, context.node.id)
