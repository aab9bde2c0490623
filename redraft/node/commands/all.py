"""Importing this module registers every data and session command in `commands.table.TABLE`."""

# ruff: noqa: F401
from __future__ import annotations

from redraft.commands.all import TABLE
from redraft.node.commands import (
    acl,
    acl_changes,
    changes,
    client,
    client_tracking,
    cluster,
    cluster_migration,
    cluster_slots,
    command,
    config,
    connection,
    cursors,
    debug,
    failover,
    functions,
    gateway,
    hot_keys,
    info,
    membership,
    memory,
    migrate,
    moves,
    once,
    peers,
    prepared,
    pubsub,
    replicas,
    scripting,
    self_test,
    sentinel,
    server,
    slowlog_latency,
    standby,
    sync,
    transactions,
    wait,
)
from redraft.node.routing.search import aggregate, aliases, definitions, explain, hybrid, index_info, search, tag_values

__all__ = ["TABLE"]
