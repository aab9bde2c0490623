"""REDRAFT subcommands for bootstrap, replica placement and leader balancing (see
`sharding/placement/reconciler.py`)."""

from __future__ import annotations

from functools import partial
from typing import Any

from redraft.cluster.invitation import ARITY, read_invitation
from redraft.cluster.plan import plan
from redraft.commands import parse
from redraft.commands.table import command
from redraft.errors import CommandError
from redraft.ids import GroupId, NodeId
from redraft.levels import REPLICAS
from redraft.node.node import SessionContext
from redraft.resp.reply import OK, Map
from redraft.sharding.placement.placement import Placement

_BAD_ID = "ERR shard and node ids must be positive integers"


@command(
    "REDRAFT FOUND", ARITY, "noscript no_multi admin", group="server", since="7.0.0", acl="admin dangerous",
    summary="Bootstrap a cluster from waiting nodes; a node that is already a member replies OK",
)  # fmt: skip
def found(context: SessionContext, argv: list[bytes]) -> Any:
    if read_invitation(argv).cluster_id != context.node.cluster.id:
        if context.node.network.bootstrap.in_progress:
            raise CommandError(
                "ERR this node is already bootstrapping with different members or shards: if that was a mistake, "
                "restart it with an empty directory"
            )
        raise CommandError("ERR this node belongs to another cluster, or one bootstrapped with different settings")
    return OK


@command(
    "REDRAFT INVITE", 3, "noscript no_multi admin", group="server", since="7.0.0", acl="admin dangerous",
    summary="Make a waiting node join the cluster at HOST:PORT",
)  # fmt: skip
def invite(context: SessionContext, argv: list[bytes]) -> Any:
    raise CommandError(
        f"ERR this is already node {context.node.id} of a cluster: start a new node with --await-cluster and an "
        "empty directory"
    )


_admin = partial(
    command, flags="noscript no_multi admin", group="server", since="7.0.0", acl="admin dangerous", level=REPLICAS
)


@_admin(
    "REDRAFT REPLICAS",
    -4,
    summary="Set the nodes that hold a shard's replicas; FORCE does so even if auto-rebalance will undo it",
)
def replicas(context: SessionContext, argv: list[bytes]) -> Any:
    is_forced = argv[-1].lower() == b"force"
    shard, *nodes = (parse.integer_in(word, 1, (1 << 63) - 1, _BAD_ID) for word in argv[2 : len(argv) - is_forced])
    return context.node.features[Placement].membership.set_replicas(
        context.session, GroupId(shard), tuple(sorted(map(NodeId, nodes))), is_forced=is_forced
    )


@_admin("REDRAFT REBALANCE", -2, summary="Even out replicas across nodes; PLAN only lists the changes")
def rebalance(context: SessionContext, argv: list[bytes]) -> Any:
    if len(argv) == 2:
        return context.node.features[Placement].membership.rebalance(context.session)
    if len(argv) > 3 or argv[2].lower() != b"plan":
        raise CommandError("ERR usage: REDRAFT REBALANCE [PLAN]")
    table = context.node.config.metadata
    return [
        Map([(b"id", placement.group), (b"from", list(before)), (b"to", list(placement.replicas))])
        for before, placement in plan(table, context.node.features[Placement].reconciler.unreachable())
    ]


@_admin(
    "REDRAFT BALANCE-LEADERS", 2, summary="Transfer each shard to its preferred leader now",
    tips=("request_policy:all_shards", "response_policy:all_succeeded"), traits="for_leader while_unconfirmed",
)  # fmt: skip
def balance_leaders(context: SessionContext, argv: list[bytes]) -> Any:
    context.node.features[Placement].leader_balancer.balance_on_request(context.shard_ctx)
    return OK
