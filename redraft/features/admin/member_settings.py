"""Lets CONFIG at a gateway read and change the settings that concern stored data, which only the members have."""

from __future__ import annotations

import os

from redraft.config.options import DURABILITY, ENCODINGS, EXPIRY, FOR_CONFIG, IMAGE, MEMORY
from redraft.features.monitoring.cluster_info.collector import ClusterInfo
from redraft.node.node import Node
from redraft.node.sessions.gather import node_operation

_SECTIONS = (DURABILITY, IMAGE, MEMORY, EXPIRY, ENCODINGS)
_ALSO_OF_GATEWAYS = ("memory-capacity", "lua-memory-limit", "hz")
"""The options of those sections that a gateway uses itself."""


def belongs_to_members(node: Node, name: str) -> bool:
    """Whether `node` is a gateway that passes an option on to the members."""
    if not node.features[ClusterInfo].describes_cluster:
        return False
    option = FOR_CONFIG.get(name.lower())
    return option is not None and option.section in _SECTIONS and option.name not in _ALSO_OF_GATEWAYS


@node_operation("config-get", list[str], dict[str, str])
def read_settings(node: Node, names: list[str]) -> dict[str, str]:
    """Return a member's values of some options."""
    return dict(node.settings.get(map(os.fsencode, names)))
