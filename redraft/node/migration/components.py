"""Assembles `Node.migration`."""

from __future__ import annotations

from redraft.node.migration.manager import MigrationManager
from redraft.node.migration.payload_elision import PayloadElision
from redraft.node.migration.slot_recovery import SlotRecovery
from redraft.node.shards.context import ShardContext
from redraft.node.shards.services import NodeServices


class MigrationComponents:
    """Moves slots between shards."""

    def __init__(self, node: NodeServices[ShardContext]) -> None:
        proposals = node.network.proposals
        self.payload_elision = PayloadElision(node)
        self.manager = MigrationManager(node, self.payload_elision, proposals, node.registry, node.peers, node.slot_map)
        self.slot_recovery = SlotRecovery(node, proposals, node.registry)
