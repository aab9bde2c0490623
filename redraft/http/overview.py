"""Collects what the overview page displays.

It executes no commands, so it works during CLIENT PAUSE, without a leader and with renamed commands, and adds nothing
to the statistics that it shows. Each panel instead needs the rights of the command that returns the same data.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Any, NamedTuple

from starlette.requests import Request

from redraft.cluster.advice import advise
from redraft.cluster.view import ShardSummary
from redraft.http.actions import ACTIONS
from redraft.http.parameters import int_query
from redraft.http.plots import charts
from redraft.http.slot_map import slot_maps
from redraft.http.view import Argv, NodeView, may_show, missing_right
from redraft.ids import NodeId

OVERVIEW = (b"REDRAFT", b"OVERVIEW")
"""The right to open the page."""
INFO = (b"INFO",)
MOVES = (b"REDRAFT", b"MOVES")
PANELS: dict[str, Argv] = {
    "leader_changes": (b"REDRAFT", b"LEADERS"),
    "value_cache": INFO,
    "clients": (b"CLIENT", b"LIST"),
    "slowlog": (b"SLOWLOG", b"GET"),
    "commands": INFO,
    "errors": INFO,
}
"""The tables below the shards, and their equivalent commands. Renaming a command hides its panel."""
RANGES_MINUTES = (5, 15, 60)


class ChartChoice(NamedTuple):
    """What the charts show."""

    minutes: int
    node: NodeId | None
    """None for the whole cluster."""

    @classmethod
    def of(cls, request: Request) -> ChartChoice:
        """The choice in a request's query string. Raises Problem."""
        minutes = int_query(request, "minutes", RANGES_MINUTES[-1], 1, RANGES_MINUTES[-1])
        return cls(minutes, NodeId(int_query(request, "node", 0, 0, 1 << 63)) or None)


async def overview(node: NodeView, choice: ChartChoice) -> dict[str, Any]:
    """Return the variables of `panels.html`. In place of the content of a hidden panel, a string gives the reason."""
    view, activity, clients, is_archiving = await node.cluster_state(choice.node)
    of_cluster = clients._asdict()
    panels: dict[str, Any] = {}
    for name, call in PANELS.items():
        if not may_show(node, call):
            panels[name] = missing_right(call)
        else:
            panels[name] = of_cluster[name] if name in of_cluster else node.local_panel(name)
    first_s = activity.now_ms // 1000 - 60 * choice.minutes
    points = [point for point in activity.points if point.time_s >= first_s]
    held = defaultdict(list)
    for shard in view.shards:
        for replica in shard.replicas:
            held[replica.node].append((shard, replica))
    actions = {name: action for name, action in ACTIONS.items() if node.permits(action.call({}))}
    if len(view.shards) > 1 or "transfer-shard" in actions:
        actions.pop("transfer", None)
    return {
        "user": node.user_name,
        "view": view,
        "states": {shard.id: _state(shard) for shard in view.shards},
        "held": held,
        "advice": advise(view),
        "not_ready": node.why_not_ready(),
        "is_archiving": is_archiving,
        "activity": activity,
        "charts": charts(points, activity.now_ms) if node.permits(INFO) else missing_right(INFO),
        "slot_maps": slot_maps(view.shards),
        "migrations": activity.migrations if node.permits(MOVES) else missing_right(MOVES),
        "actions": actions,
        "choice": choice,
        "ranges_minutes": sorted({*RANGES_MINUTES, choice.minutes}),
        "node_names": {
            **{summary.member.id: f"Node {summary.member.id}" for summary in view.nodes},
            **{gateway.id: f"Gateway {gateway.address}" for gateway in view.gateways},
        },
        "connections": clients.connections,
        **panels,
    }


def _state(shard: ShardSummary) -> str:
    if shard.is_unavailable:
        return "unavailable"
    return "under-replicated" if shard.is_under_replicated else "healthy"
