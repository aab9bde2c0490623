"""Assembles `Node.scripting`."""

from __future__ import annotations

from collections.abc import Callable

from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.script_reads import ScriptReads
from redraft.node.peers.components import NetworkComponents
from redraft.node.scripts.busy_script import BusyScript
from redraft.node.scripts.script_cache import ReceivedScripts
from redraft.node.scripts.spanning import SpanningScripts


class ScriptingComponents:
    """What the script runners of all shards share."""

    def __init__(
        self,
        node: NodeState[ShardState],
        registry: SessionRegistry,
        network: NetworkComponents,
        new_busy: Callable[..., BusyScript],
    ) -> None:
        self.busy = new_busy(node, network.liveness)
        self.cache = ReceivedScripts(node)
        self.reads = ScriptReads(node.id, registry, network.queries)
        self.spanning = SpanningScripts()
