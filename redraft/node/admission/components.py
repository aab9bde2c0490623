"""Assembles `Node.policy`."""

from __future__ import annotations

from collections.abc import Callable

from redraft.node.admission.access_control import AccessControl
from redraft.node.admission.checks import Admission, RequestCheck
from redraft.node.admission.denials import Denials
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.level_wait import LevelWait
from redraft.node.clients.registry import SessionRegistry
from redraft.node.peers.components import NetworkComponents
from redraft.node.replica.min_replicas import MinReplicas
from redraft.node.stats.recorder import StatsRecorder
from redraft.node.transport.outbox import Outbox


class PolicyComponents:
    """The node-wide rules that admit, delay or reject a client's command."""

    def __init__(
        self,
        node: NodeState[ShardState],
        registry: SessionRegistry,
        peers: Outbox,
        network: NetworkComponents,
        recorder: StatsRecorder,
        on_refusal_changed: Callable[[], None],
    ) -> None:
        self.request_checks: list[RequestCheck] = []
        """Checks that every client command must pass, on any shard and path (`checks`)."""
        self.access = AccessControl(node, registry, Denials(node, registry, network.queries, recorder.acl_log))
        self.admission = Admission(node, self.access, self.request_checks)
        self.level_wait = LevelWait(node, registry, network.members.supported_levels, self.request_checks)
        self.min_replicas = MinReplicas(node, peers, network.liveness, network.proposals, on_refusal_changed)
