"""The settings that belong to the cluster, as part of its metadata. `config.sharing` lists them.

A value gets here in two ways. An operator *assigns* it, and it stays until it is replaced. Or all members *declare* it
in their own configurations. It then follows those: it changes or ends once no member declares it any more, so removing
an option still restores its default. The removal of a node changes no value.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec
from msgspec import structs

from redraft.ids import NO_NODE, NodeId

Values = dict[str, str]
"""By option, its arguments in the syntax of a configuration file."""

_PERMANENT = ("recommended",)
"""Declaring these once assigns them."""
_NOT_RECOVERED = ("archive-log", "archive-keep", "min-replicas-to-write")
"""A recovered or restored cluster has one node, and must not write to the old one's archive."""


class SharedSettings(msgspec.Struct, frozen=True, array_like=True):
    """One immutable version of the settings."""

    values: Values = {}
    assigned: frozenset[str] = frozenset()
    declared: dict[NodeId, Values] = {}
    last_initial_node: NodeId = NO_NODE
    """The nodes that join before the initial members have made their declarations do not contradict them."""

    def assign(self, values: Values, removed: Collection[str] = ()) -> SharedSettings:
        """Return the version with an operator's changes."""
        kept = {name: value for name, value in self.values.items() if name not in removed}
        return structs.replace(self, values=kept | values, assigned=self.assigned.difference(removed).union(values))

    def declare(self, node: NodeId, own: Values, members: Collection[NodeId]) -> SharedSettings:
        """Return the version in which a node's configuration has the values `own`."""
        if own == (before := self.declared.get(node, {})):
            return self
        declared, values, assigned = self.declared | {node: own}, dict(self.values), set(self.assigned)
        for name in sorted({name for name, _ in before.items() ^ own.items()}):
            given = {declared.get(each, {}).get(name) for each in members}
            is_withdrawn = name in values and name not in assigned and before.get(name) == values[name] not in given
            if is_withdrawn:
                del values[name]
                given.discard(None)
            if len(given) == 1 and (value := own.get(name)) is not None and value != values.get(name):
                values[name] = value
                assigned.discard(name)
        assigned |= values.keys() & _PERMANENT
        return structs.replace(self, values=values, assigned=frozenset(assigned), declared=declared)

    def recovered(self) -> SharedSettings:
        """Return the version with which a new cluster continues. Its node declares its values again."""

        def kept(values: Values) -> Values:
            return {name: value for name, value in values.items() if name not in _NOT_RECOVERED}

        declared = {node: kept(own) for node, own in self.declared.items()}
        return SharedSettings(kept(self.values), self.assigned.difference(_NOT_RECOVERED), declared)
