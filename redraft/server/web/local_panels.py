"""Reads the rows of the overview's panels about the serving node."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from heapq import nlargest
from typing import Any

from redraft.features.monitoring import value_cache
from redraft.ids import GroupId
from redraft.node.node import Node
from redraft.node.replica.leader_history import LeaderChange

MAX_ROWS = 20


def _leader_changes(node: Node) -> list[tuple[LeaderChange, GroupId]]:
    shards = node.listed_shards()
    return nlargest(
        MAX_ROWS, [(change, each.shard.group) for each in shards for change in each.leadership.changes.recent]
    )


def _value_cache(node: Node) -> list[dict[str, object]]:
    fields = value_cache.info_fields(node, value_cache.cold_values(node))
    row = {**fields, "value_cache_hit_rate": value_cache.hit_rate(node)}
    return [{name.removeprefix("value_cache_"): value for name, value in row.items()}]


READERS: dict[str, Callable[[Node], Sequence[Any]]] = {
    "leader_changes": _leader_changes,
    "value_cache": _value_cache,
}
