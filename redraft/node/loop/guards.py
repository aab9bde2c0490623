"""Assembles `Node.guards`."""

from __future__ import annotations

from redraft.node.loop.disk_quota import DiskQuota
from redraft.node.loop.disk_stall import DiskStall
from redraft.node.loop.log_repair import LogRepair
from redraft.node.loop.out_of_memory import OutOfMemory
from redraft.node.loop.write_stall import WriteStall
from redraft.node.shards.context import ShardContext
from redraft.node.shards.services import NodeServices


class GuardComponents:
    """Delays or rejects writes while space or memory is short, flushes lag, the disk hangs or the log is rebuilt."""

    def __init__(self, node: NodeServices[ShardContext]) -> None:
        self.log_repair = LogRepair(node, node.registry, node.network.state_loss, node.storage.integrity)
        self.disk_quota = DiskQuota(node, node.network.members, node.network.state_loss)
        self.disk_stall = DiskStall(node, self.log_repair)
        self.out_of_memory = OutOfMemory(node)
        self.write_stall = WriteStall(node)
