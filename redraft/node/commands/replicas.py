"""REDRAFT's commands about which nodes hold which shards, and which of these lead (see node/placement/reconciler.py)."""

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

_NOT_A_NUMBER = "ERR shards and nodes are whole numbers from 1 on"


@command(
    "REDRAFT FOUND", ARITY, "noscript no_multi admin", group="server", since="7.0.0", acl="admin dangerous",
    summary="Found a cluster with other nodes that wait; one that is of it already says OK",
)  # fmt: skip
def found(context: SessionContext, argv: list[bytes]) -> Any:
    if read_invitation(argv).cluster_id != context.node.cluster.id:
        if context.node.founding.under_way:
            raise CommandError(
                "ERR this node was told of other nodes, or other shards, and waits for those: start it anew on an empty"
                " directory if that was a mistake"
            )
        raise CommandError("ERR this node is of another cluster, or of one that was founded otherwise")
    return OK


@command(
    "REDRAFT INVITE", 3, "noscript no_multi admin", group="server", since="7.0.0", acl="admin dangerous",
    summary="Have a node that waits join the cluster of the node at HOST:PORT",
)  # fmt: skip
def invite(context: SessionContext, argv: list[bytes]) -> Any:
    raise CommandError(
        f"ERR this is node {context.node.id} of a cluster already: who joins was started with --await-cluster, on an"
        " empty directory"
    )


_admin = partial(
    command, flags="noscript no_multi admin", group="server", since="7.0.0", acl="admin dangerous", level=REPLICAS
)


@_admin("REDRAFT REPLICAS", -4, summary="Have a shard held by some nodes, and by no others")
def replicas(context: SessionContext, argv: list[bytes]) -> Any:
    shard, *nodes = (parse.integer_in(word, 1, (1 << 63) - 1, _NOT_A_NUMBER) for word in argv[2:])
    return context.node.membership.place(context.session, GroupId(shard), tuple(sorted(map(NodeId, nodes))))


@_admin(
    "REDRAFT REBALANCE", -2, summary="Have all nodes hold as many replicas, or tell (PLAN) what would be moved for that"
)
def rebalance(context: SessionContext, argv: list[bytes]) -> Any:
    if len(argv) == 2:
        return context.node.membership.rebalance(context.session)
    if len(argv) > 3 or argv[2].lower() != b"plan":
        raise CommandError("ERR say REDRAFT REBALANCE, or REDRAFT REBALANCE PLAN")
    table = context.node.config.table
    return [
        Map([(b"id", place.group), (b"from", list(before)), (b"to", list(place.replicas))])
        for before, place in plan(table, context.node.placing.silent())
    ]


@_admin(
    "REDRAFT BALANCE-LEADERS", 2, summary="Have each shard led by the node that should lead it, at once",
    tips=("request_policy:all_shards", "response_policy:all_succeeded"), traits="for_leader",
)  # fmt: skip
def balance_leaders(context: SessionContext, argv: list[bytes]) -> Any:
    context.node.balance.hand_over(context.side)
    return OK
