"""The parts of the page that shows how the cluster is. Each has an id, by which the page's script replaces it when it
has changed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from redraft.http.markup import Html, element, joined, table
from redraft.http.plots import plot, shown
from redraft.http.view import NodeView, as_text
from redraft.resp.client import ErrorReply

Row = dict[str, Any]
SLOW_SHOWN = 10
LEADERS_SHOWN = 20
CLIENTS_SHOWN = 20
_ALWAYS = (
    (b"REDRAFT", b"STATUS"), (b"REDRAFT", b"VIEW"), (b"REDRAFT", b"SHARDS"), (b"SLOWLOG", b"GET", b"%d" % SLOW_SHOWN),
    (b"REDRAFT", b"LEADERS"),
)  # fmt: skip
_ERRORS = (b"INFO", b"errorstats")
_FROM_LEADERS = ((b"REDRAFT", b"MEMBERS"), (b"REDRAFT", b"MOVES"))


async def overview(node: NodeView) -> dict[str, Html]:
    """All parts, by id, in their order."""
    clients = [b"%d" % each for each in node.recent_clients(CLIENTS_SHOWN)]
    listed = (b"CLIENT", b"LIST", b"ID", *(clients or [b"0"]))
    own, members, shards, slow, leaders, errors, clients = map(_rows, await node.ask(*_ALWAYS, _ERRORS, listed))
    moves: Any = []
    troubles = node.troubles()
    if not node.why_not_ready():
        told, moves = map(_rows, await node.ask(*_FROM_LEADERS))
        members = told or members
    return {
        "verdict": _verdict(troubles, members, shards),
        "map": _map(own, members, shards),
        "plots": joined(map(plot, node.history())),
        "moves": _moves(moves),
        "shards": _shards(shards),
        "members": _members(members),
        "leaders": _leaders(leaders),
        "clients": _clients(clients),
        "slow": _slow(slow),
        "errors": _errors(errors),
    }


def _rows(reply: Any) -> Any:
    """A reply with text for bytes; nothing where it is an error."""
    return [] if isinstance(reply, ErrorReply) else as_text(reply)


def _verdict(troubles: Sequence[str], members: Sequence[Row], shards: Sequence[Row]) -> Html:
    if troubles:
        return element("ul", joined(element("li", each) for each in troubles), class_="bad")
    nodes = f"all {len(members)} nodes answer" if len(members) > 1 else "the node is alone"
    leads = f"each of {len(shards)} shards has a leader" if len(shards) > 1 else "the shard has a leader"
    return element("p", f"Well: {nodes}, and {leads}.", class_="good")


def _map(own: Row, members: Sequence[Row], shards: Sequence[Row]) -> Html:
    """Each node with the shards that it holds; those that it leads stand out."""
    held: dict[int, list[Html]] = defaultdict(list)
    for shard in shards:
        number, leader = shard["id"], shard["leader-id"]
        for node in sorted({*shard["replicas"], *shard["learners"]}):
            state = "leads" if node == leader else "" if leader else "lost"
            about = {"leads": ", led here", "lost": ", led by nobody", "": ""}[state]
            label = element("span", f"shard {number}{about}", class_="unseen")
            chip = element("span", number, aria_hidden="true") + label
            held[node].append(
                element("li", chip, class_=state or False, data_shard=number if state == "leads" else False)
            )
    cards = []
    for member in members:
        node = member["id"]
        name = f"Node {node}" + (" (this one)" if node == own["node-id"] else "")
        state = member["role"] if member["reachable"] else "does not answer"
        leads = sum(shard["leader-id"] == node for shard in shards)
        about = f"{member['address']}: {state}; leads {leads} of {len(held[node])}"
        chips = element("ul", joined(held[node]), aria_label="Its shards", class_="chips")
        cards.append(
            element(
                "li", element("h3", name) + element("p", about) + chips, class_=False if member["reachable"] else "down"
            )
        )
    return element("ul", joined(cards), class_="nodes")


def _members(members: Sequence[Row]) -> Html:
    rows = [
        (
            each["id"], each["address"], each["role"], "yes" if each["reachable"] else "no",
            "-" if each["lag"] is None else each["lag"], each["snapshot"] or "-",
        )
        for each in members
    ]  # fmt: skip
    return table("Nodes", ("Node", "Address", "Role", "Answers", "Entries behind", "Snapshot"), rows)


def _shards(shards: Sequence[Row]) -> Html:
    rows = [
        (
            each["id"], each["slots"] or "-", each["leader-id"] or "nobody", each["term"],
            "-" if each["keys"] is None else f"{each['keys']:,}", ", ".join(map(str, each["replicas"])),
        )
        for each in shards
    ]  # fmt: skip
    return table("Shards", ("Shard", "Slots", "Leader", "Term", "Keys", "On nodes"), rows)


def _leaders(changes: Sequence[Row]) -> Html:
    rows = [
        (_moment(each["time-ms"]), each["shard"], each["leader-id"], each["term"], each["reason"])
        for each in changes[:LEADERS_SHOWN]
    ]
    return table("Changes of leaders", ("Time (UTC)", "Shard", "Leader", "Term", "Why"), rows, "Nobody has led yet.")


def _moment(time_ms: int) -> Html:
    return element("time", datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S"))


def _moves(moves: Sequence[Row]) -> Html:
    rows = [
        (
            each["id"], each["slots"], f"{each['from']} to {each['to']}", f"{each['state']}, {each['percent']} %",
            f"{each['keys']:,}", shown(each["pause-us"] / 1e6, "s"),
        )
        for each in sorted(moves, key=lambda each: -int(each["id"]))
    ]  # fmt: skip
    return table(
        "Moves of slots", ("Move", "Slots", "Shards", "State", "Keys", "Clients waited"), rows, "No slots have moved."
    )


def _clients(listed: str) -> Html:
    """CLIENT LIST's lines `id=3 addr=127.0.0.1:50112 … cmd=get …`."""
    rows = []
    for line in listed.splitlines():
        told = dict(word.partition("=")[::2] for word in line.split(" "))
        name = told["name"] or told["lib-name"] or "-"
        rows.append((told["addr"], name, told["cmd"], f"{int(told['tot-mem']) / 1000:,.0f} kB"))
    return table("Clients heard last", ("Address", "Name", "Last command", "Memory"), rows, "There are none.")


def _errors(info: str) -> Html:
    """INFO's lines `errorstat_WRONGTYPE:count=3`."""
    rows = [line.removeprefix("errorstat_").split(":count=") for line in info.splitlines() if ":count=" in line]
    rows.sort(key=lambda row: -int(row[1]))
    return table("Errors", ("Error", "Replies"), rows[:SLOW_SHOWN], "No client was answered with an error.")


def _slow(slow: Sequence[Any]) -> Html:
    rows = [(each[0], shown(each[2] / 1e6, "s"), " ".join(each[3])[:200], each[4]) for each in slow]
    return table("Slow commands", ("Entry", "Took", "Command", "Client"), rows, "No command was slow.")
