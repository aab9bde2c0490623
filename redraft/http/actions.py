"""The administrative actions that the web page offers."""

from __future__ import annotations

import re
from collections.abc import Mapping
from string import Formatter
from typing import NamedTuple

from redraft.http.view import Argv


class Action(NamedTuple):
    """A subcommand of REDRAFT. Each `{parameter}` in the title is a node or shard ID that becomes an argument."""

    title: str
    description: str
    subcommand: bytes

    def parts(self) -> list[tuple[str, str | None]]:
        """Split the title into pieces of text, each with the parameter that follows it."""
        return [(text, name) for text, name, _, _ in Formatter().parse(self.title)]

    def parse(self, query: Mapping[str, str]) -> dict[str, str] | None:
        """Return the IDs in a query string, or None if they do not fit this action."""
        ids = {name: query[name] for name in ("which", "node") if query.get(name)}
        is_complete = ids.keys() == {name for _, name in self.parts() if name}
        return ids if is_complete and all(re.fullmatch("[0-9]{1,18}", each) for each in ids.values()) else None

    def call(self, ids: Mapping[str, str]) -> Argv:
        """Return the command. A missing ID becomes 0, which suffices to check rights."""
        return b"REDRAFT", self.subcommand, *(ids.get(name, "0").encode() for _, name in self.parts() if name)


ACTIONS = {
    "transfer-shard": Action(
        "Transfer the leadership of shard {which} to node {node}",
        "The shard's requests pause for a few milliseconds.",
        b"TRANSFER-SHARD",
    ),
    "transfer": Action("Transfer leadership to node {which}", "Requests pause for a few milliseconds.", b"TRANSFER"),
    "split": Action(
        "Split shard {which}", "Half of the shard's slots migrate to a new shard. Their keys stay available.", b"SPLIT"
    ),
    "rebalance": Action(
        "Rebalance replicas",
        "Replicas are copied to the nodes that have the fewest. The duration depends on the size of the data.",
        b"REBALANCE",
    ),
    "remove": Action(
        "Remove node {which} from the cluster",
        "The node transfers leadership and its replicas are rebuilt on other nodes. It cannot rejoin with its data.",
        b"REMOVE",
    ),
}
