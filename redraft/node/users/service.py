"""Assembles the components for replicated users, and carries the node's configuration over to the cluster."""

from __future__ import annotations

import logging

from redraft.acl.files import configured_users
from redraft.acl.user import DEFAULT_USER, default_user
from redraft.commands.table import TABLE
from redraft.errors import CommandError
from redraft.levels import USERS
from redraft.node.shards.context import ShardContext
from redraft.node.shards.services import NodeServices
from redraft.node.users.definitions import UserDefinitions, Users, with_password
from redraft.node.users.editor import Changes, Edit, UserEditor
from redraft.node.users.node_logins import NodeLogins
from redraft.node.users.peer_guard import PeerGuard
from redraft.node.users.replica import UserReplica
from redraft.node.users.requests import UserRequests

log = logging.getLogger("redraft.cluster")


class UserService:
    """A node's part in replicating users."""

    def __init__(self, node: NodeServices[ShardContext]) -> None:
        """Raises UserError if the configuration declares an invalid user."""
        self._node = node
        self._definitions = definitions = UserDefinitions(node.settings, configured_users(node.settings, TABLE))
        self.guard = PeerGuard(node)
        self.logins = NodeLogins(node)
        self.replica = UserReplica(node, definitions, node.queries, node.registry)
        self._editor = UserEditor(node, definitions, self.replica, node.proposals, node.queries, node.registry.timers)
        self.requests = UserRequests(node, self.replica, self._editor, self.guard, node.registry)
        self._must_import = False
        node.settings.on_change("requirepass", self.replica.install)
        node.proposals.applied.subscribe(self.replica.on_applied, self._editor.on_applied, self._import_configured)
        node.link_opened.subscribe(self.replica.on_link_opened)
        node.registry.session_closed.subscribe(self.logins.forget)

    def start(self) -> None:
        """Put the users into effect; called after the log is replayed and before any client is served."""
        settings = self._node.settings
        self.replica.start()
        self._must_import = bool(self._definitions.configured)
        self._import_configured()
        if settings.acl_recovery_password:
            log.warning("acl-recovery-password is set: the user 'recovery' has all rights on this node")
        if settings.requirepass and self._node.users.default != default_user(settings.requirepass):
            if not self._node.users.default.accepts(settings.requirepass):
                log.warning("requirepass does not log in the default user, whose ACL rules take precedence")
            if not settings.cluster_secret:
                log.warning("requirepass authenticates peers, which have all rights; set cluster-secret on all nodes")

    def lines(self) -> list[bytes] | None:
        """The `user` lines for CONFIG REWRITE; None if the cluster never had users."""
        records = self.replica.records()
        users = self._definitions.explicit(records)
        return [users[name].line() for name in sorted(users)] if records else None

    def requirepass_edit(self) -> Edit | None:
        """The edit that completes CONFIG SET requirepass; None if the default user follows the setting anyway."""
        default = self._definitions.explicit(self.replica.records()).get(DEFAULT_USER)
        if default is None or default.nopass:
            return None
        password = self._node.settings.requirepass
        return lambda users: {DEFAULT_USER: with_password(users[DEFAULT_USER], password)}

    def _import_configured(self) -> None:
        if self._must_import and self._node.config.table.level >= USERS:
            self._must_import = False
            self._editor.submit(self._unknown_users, self._on_imported)

    def _unknown_users(self, users: Users) -> Changes:
        records = self._node.config.users.records
        unknown = {name: user for name, user in self._definitions.configured.items() if name not in records}
        if DEFAULT_USER in unknown and self.guard.cuts_off_peers(unknown[DEFAULT_USER]):
            del unknown[DEFAULT_USER]  # one misconfigured node must not partition the others
        return unknown

    def _on_imported(self, error: CommandError | None) -> None:
        if error is not None:
            self._editor.submit(self._unknown_users, self._on_imported)
            return
        current = self._definitions.explicit(self.replica.records())
        if ignored := [name for name, user in self._definitions.configured.items() if current.get(name) != user]:
            log.warning(
                "the configuration differs from the cluster's users, which take precedence: %s; "
                "apply it with ACL LOAD or ACL SETUSER",
                ", ".join(repr(name.decode(errors="replace")) for name in ignored),
            )
