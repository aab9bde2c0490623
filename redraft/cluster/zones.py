"""Finds the shards that would not survive the loss of one zone."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping

from redraft.cluster.view import ShardSummary, name_shards
from redraft.ids import GroupId, NodeId


def zone_warnings(shards: Iterable[ShardSummary], zones: Mapping[NodeId, str]) -> list[str]:
    """Name each of several zones that holds at least half of a shard's voters. A node without a zone shares with none.
    A zone with one voter is not named, since no placement could do better."""
    if len({*zones.values()} - {""}) < 2:
        return []
    exposed: defaultdict[tuple[str, str], list[GroupId]] = defaultdict(list)
    for shard in shards:
        voters = Counter(zones.get(each.node, "") for each in shard.replicas if each.is_voter)
        for zone, count in voters.items():
            if zone and count > 1 and 2 * count >= voters.total():
                exposed[zone, "a majority" if 2 * count > voters.total() else "half"].append(shard.id)
    return [
        f"zone {zone} holds {part} of the voters of {name_shards(groups)}, which would be unavailable without it"
        for (zone, part), groups in sorted(exposed.items())
    ]
