"""Attaches monitoring to a node. Importing this module declares the commands."""

from __future__ import annotations

from functools import partial

from redraft.features.monitoring.cluster_info.collector import ClusterInfo
from redraft.features.monitoring.cluster_view import serve_reports
from redraft.features.monitoring.commands import cluster, hot_keys, info, memory, slowlog_latency  # noqa: F401
from redraft.features.monitoring.everyone import serve_relay
from redraft.features.monitoring.latency.observer import StageObserver
from redraft.features.monitoring.usage.client_activity import serve_client_activity
from redraft.features.monitoring.usage.key_sample import KeySampler
from redraft.features.monitoring.usage.traffic_sample import TrafficSampler
from redraft.node.node import Node
from redraft.sharding.transactions.service import TransactionService


def attach(node: Node, transactions: TransactionService) -> None:
    """Let the node time the stages of requests, and report its state to its peers."""
    StageObserver(node, transactions.coordinator)
    node.features.add(ClusterInfo(node))
    serve_relay(node)
    serve_client_activity(node)
    KeySampler(node)
    TrafficSampler(node)
    node.lifecycle.started.subscribe(partial(serve_reports, node))
