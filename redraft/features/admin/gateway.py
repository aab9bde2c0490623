"""The command that a starting gateway sends to a member, and the commands that a gateway refuses."""

from __future__ import annotations

from functools import partial
from typing import Any, NoReturn

from redraft.commands import parse
from redraft.commands.command import Kind
from redraft.commands.table import CommandTable, command
from redraft.error_codes import LEVEL_TOO_LOW, NOT_BOOTSTRAPPED
from redraft.errors import CommandError
from redraft.features.gateway.description import WRONG_KEY, describe
from redraft.features.standby.service import StandbyService
from redraft.features.users.node_logins import NODE_USER
from redraft.features.users.service import UserService
from redraft.levels import FIRST, GATEWAYS
from redraft.node.node import SessionContext
from redraft.raft.errors import CompactedError

_MEMBERS_ONLY = frozenset((
    "failover", "cluster|failover", "cluster|migration", "cluster|countkeysinslot", "cluster|getkeysinslot",
    "cluster|slot-stats", "debug|reload", "debug|loadaof", "debug|digest",
))  # fmt: skip
"""The commands that concern the replicas of the node that receives them."""
_REDRAFT_AT_GATEWAYS = frozenset((
    "help", "login", "status", "report", "overview", "view", "members", "shards", "table", "leaders", "transactions",
    "standby", "stream", "remove", "replace", "replicas", "rebalance", "transfer-shard", "move", "split", "merge",
    "unsplit", "cancel", "configure", "unconfigure",
))  # fmt: skip
"""The node commands under REDRAFT that need no replica. A gateway proposes changes of the metadata as a member does."""


@command(
    "REDRAFT GATEWAY", 4, "noscript no_multi admin skip_slowlog", group="server", since="7.0.0", acl="admin dangerous",
    summary="Internal: describe the cluster to a starting gateway",
)  # fmt: skip
def gateway(context: SessionContext, argv: list[bytes]) -> Any:
    node, table = context.node, context.node.config.metadata
    if node.settings.tls_cluster and not context.session.details.encrypted:
        raise CommandError("ERR this cluster requires TLS between nodes (tls-cluster)")
    node.features[UserService].guard.check_peer()
    if node.settings.peer_key and context.session.user != NODE_USER.name:
        raise CommandError(f"ERR {WRONG_KEY}")
    supported = parse.integer_in(argv[3], FIRST, (1 << 31) - 1, "ERR feature level must be a positive integer")
    if supported < table.level:
        raise CommandError(f"ERR the cluster is at feature level {table.level}; upgrade the gateway")
    if table.level < GATEWAYS:
        if table.can_raise_level_to(GATEWAYS):
            raise CommandError("ERR " + NOT_BOOTSTRAPPED.message(reason="its feature level is not known yet"))
        raise CommandError("ERR " + LEVEL_TOO_LOW.message(command="--gateway", level=GATEWAYS, current=table.level))
    try:
        return describe(node, argv[2], node.features[StandbyService].status.state)
    except CompactedError:
        raise CommandError("CLUSTERDOWN this node cannot read its metadata log") from None


def refuse_member_commands(table: CommandTable) -> None:
    """In a gateway's table, replace the handlers that act on a node's own replicas or membership."""
    for each in [each for parent in table for each in (parent, *parent.subcommands.values())]:
        container, _, name = each.name.rpartition("|")
        is_administration = container == "redraft" and each.kind is Kind.SESSION and name not in _REDRAFT_AT_GATEWAYS
        if is_administration or each.name in _MEMBERS_ONLY:
            each.handler = partial(_refuse, each.name)


def _refuse(name: str, context: SessionContext, argv: list[bytes]) -> NoReturn:
    text = f"ERR '{name}' is not available on a gateway; send it to a member"
    if context.session.authenticated:
        text += ": " + ", ".join(context.node.network.members.peer_addresses().values())
    raise CommandError(text)
