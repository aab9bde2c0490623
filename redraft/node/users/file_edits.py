"""Finds the edits to a node's declared users, by comparing its configuration with what it last read or wrote."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping

from redraft.acl.rules import parse_user
from redraft.acl.user import DEFAULT_USER, default_user
from redraft.cluster.users import Definitions, Rules
from redraft.node.base.state import NodeState, ShardState
from redraft.node.users.access_state import AccessState
from redraft.node.users.definitions import UserDefinitions, with_password
from redraft.node.users.peer_guard import has_other_servers

log = logging.getLogger("redraft.cluster")


def merged(origins: Iterable[Mapping[bytes, Rules]]) -> dict[bytes, Rules]:
    """Combine the users of several origins; the last definition counts."""
    return {name: rules for users in origins for name, rules in users.items()}


def note_edits(node: NodeState[ShardState], definitions: UserDefinitions, state: AccessState) -> None:
    """Add the edits to `state.pending`, and record the configuration as read."""
    known, current = state.declared or {}, definitions.declared
    not_given = {origin: users for origin, users in known.items() if origin not in current}
    if state.declared is not None:
        before = merged(
            known[origin] if origin in known else _possibly_outdated(node, users) for origin, users in current.items()
        )
        after = merged(current.values())
        edits = {name: after.get(name) for name in before | after if before.get(name) != after.get(name)}
        if DEFAULT_USER in edits:
            rules = _edited_default(node, definitions, before.get(DEFAULT_USER), edits.pop(DEFAULT_USER))
            state.pending.pop(DEFAULT_USER, None)
            state.removed_default = None if rules or DEFAULT_USER in after else before[DEFAULT_USER]
            edits |= rules
        state.pending |= edits
    state.declared = not_given | current
    if node.settings.requirepass and DEFAULT_USER not in merged(current.values()):
        _replace_undeclared_password(node, state)


def _replace_undeclared_password(node: NodeState[ShardState], state: AccessState) -> None:
    """Let `requirepass` replace the passwords of a default user that only an earlier configuration declared.

    The other rules stay, so that omitting a file neither enables the user nor widens its rights.
    """
    record, password = node.config.users.records.get(DEFAULT_USER), node.settings.requirepass
    rules = state.pending.get(DEFAULT_USER, record.rules if record else None)
    files = (state.declared or {}).values()
    if rules is None or rules not in (state.removed_default, *(users.get(DEFAULT_USER) for users in files)):
        return
    user = parse_user(DEFAULT_USER, rules)
    if user.passwords and user != with_password(user, password):
        state.pending[DEFAULT_USER] = with_password(user, password if has_other_servers(node) else b"").describe()
        state.removed_default = None
        for users in files:  # if the file returns instead of `requirepass`, its line must protect the user again
            if users.get(DEFAULT_USER) == rules:
                del users[DEFAULT_USER]


def _possibly_outdated(node: NodeState[ShardState], users: dict[bytes, Rules]) -> dict[bytes, Rules]:
    """The users of a newly added file that do not count as edits: it may be an old copy, or Redis's stock file."""
    return {
        name: rules
        for name, rules in users.items()
        if (name, rules) in node.config.users.history or (name == DEFAULT_USER and parse_user(name, rules).is_anonymous)
    }


def _edited_default(
    node: NodeState[ShardState], definitions: UserDefinitions, before: Rules | None, after: Rules | None
) -> Definitions:
    """The change, if any, that follows from editing the default user. It cannot be deleted."""
    record, password = node.config.users.records.get(DEFAULT_USER), node.settings.requirepass
    if after is not None:
        is_local = record is None and DEFAULT_USER not in definitions.to_replicate()
        return {} if is_local else {DEFAULT_USER: after}
    if record is None or record.rules != before:
        return {}
    if password:  # `nopass` hands the user over to `requirepass`, which other servers may lack
        return {DEFAULT_USER: default_user(password if has_other_servers(node) else b"").describe()}
    log.warning("the configuration no longer declares the default user, which keeps its rules; declare the new ones")
    return {}
