"""Commits a node's changes to users, one at a time.

An edit is evaluated against the applied users and its result is proposed; after a conflict it is evaluated again. An
edit without effect adds nothing to the log, which is never compacted. A majority must instead confirm that it has no
entry beyond the ones that the edit saw.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from types import NoneType

from redraft.acl.user import User
from redraft.cluster.descriptions import describe_change
from redraft.cluster.users import CONFLICT, ChangeUsers, Definitions, Rules
from redraft.errors import CommandError
from redraft.features.users.definitions import UserDefinitions, Users
from redraft.features.users.replica import UserReplica
from redraft.ids import NodeId
from redraft.levels import DECLARED_USERS, USERS
from redraft.node.base.state import ShardState
from redraft.node.connections import NodeConnections
from redraft.node.peers.metadata_proposals import Done
from redraft.node.transport.queries import QueryKind
from redraft.raft.quorum import VoteResult, vote_result

log = logging.getLogger("redraft.cluster")

NOT_CHANGED = "CLUSTERDOWN the metadata group is unavailable or busy: the users were not changed"
RETRY_NS = 20_000_000
LAST_INDEX = QueryKind("metadata-last-index", NoneType, int)

Changes = Mapping[bytes, User | None]
"""New definitions by name; None deletes a user."""
Edit = Callable[[Users], Changes]
"""Computes changes from the current users, possibly several times. Raises CommandError."""


def rules_of(changes: Changes) -> dict[bytes, Rules | None]:
    """Convert changes to their replicated form."""
    return {name: None if user is None else user.describe() for name, user in changes.items()}


@dataclass
class _Request:
    edit: Edit
    done: Done
    reads_all: bool
    deadline_ns: int
    declares: Callable[[], Definitions]
    on_commit: Callable[[], None]
    names: tuple[bytes, ...] = ()


class UserEditor:
    """The queue of a node's edits."""

    def __init__(self, node: NodeConnections[ShardState], definitions: UserDefinitions, replica: UserReplica) -> None:
        self._config = node.config
        self._clock = node.clock
        self._running = node.running
        self._definitions = definitions
        self._replica = replica
        self._proposals = node.network.proposals
        self._queries = node.network.queries
        self._timers = node.registry.timers
        self._queue: deque[_Request] = deque()
        self._is_waiting = False
        """Whether the first request waits for a proposal or a query."""
        self._is_running = False
        self._is_retry_due = False
        node.network.queries.serve(LAST_INDEX, lambda sender, _: self._config.raft.last_index)

    def submit(
        self,
        edit: Edit,
        done: Done,
        *,
        reads_all: bool = False,
        declares: Callable[[], Definitions] = dict,
        on_commit: Callable[[], None] = lambda: None,
        goes_first: bool = False,
    ) -> None:
        """Queue an edit. `done` is called, perhaps immediately, when it has failed or holds on all reachable nodes.
        `reads_all` says that the edit depends on more users than it returns. `declares` is called after each
        evaluation, for `ChangeUsers.declared`. `on_commit` is called before the next edit is evaluated. With
        `goes_first` it overtakes the edits that have neither started nor timed out."""
        now_ns, position = self._running.now_ns(), len(self._queue)
        while goes_first and position > self._is_waiting and self._queue[position - 1].deadline_ns > now_ns:
            position -= 1
        deadline_ns = now_ns + self._proposals.timeout_ms() * 1_000_000
        self._queue.insert(position, _Request(edit, done, reads_all, deadline_ns, declares, on_commit))
        self._run()

    def on_applied(self) -> None:
        """Continue after a metadata change."""
        self._run()

    def _run(self) -> None:
        if self._is_running:
            return
        self._is_running = True
        try:
            while self._queue and not self._is_waiting and self._attempt(self._queue[0]):
                pass
        finally:
            self._is_running = False

    def _attempt(self, request: _Request) -> bool:
        """Start an attempt. Returns whether the request has finished already."""
        if self._running.now_ns() >= request.deadline_ns:
            self._finish(CommandError(NOT_CHANGED))
        elif self._replica.is_behind or self._config.metadata.level < USERS or not self._config.raft.leader_id:
            self._retry_later()
        else:
            try:
                changes = request.edit(self._definitions.effective(self._config.users.records))
            except CommandError as error:
                self._finish(error.as_reply())
            else:
                self._commit(request, rules_of(changes))
        return not self._queue or self._queue[0] is not request

    def _commit(self, request: _Request, wanted: dict[bytes, Rules | None]) -> None:
        self._is_waiting, request.names = True, tuple(wanted)
        changed = {name: rules for name, rules in wanted.items() if self._differs(name, rules)}
        declared = request.declares() if self._config.metadata.level >= DECLARED_USERS else {}
        if changed or declared:
            reads_all = request.reads_all or changed != wanted
            change = ChangeUsers(changed, self._config.users.index, self._clock.now_ms(), reads_all, declared)
            self._proposals.propose(change, partial(self._on_decided, change))
        else:
            raft = self._config.raft
            on_done = partial(self._on_last_indexes, raft.status().applied_index)
            self._queries.ask(LAST_INDEX, None, raft.conf.members(), on_done)

    def _differs(self, name: bytes, rules: Rules | None) -> bool:
        if (record := self._config.users.records.get(name)) is not None:
            return record.rules != rules
        return rules is not None or name in self._definitions.configured or name in self._definitions.edits()

    def _on_decided(self, change: ChangeUsers, error: CommandError | None) -> None:
        if error is None:
            log.info("%s", describe_change(change))
            self._finish(None)
        elif error.text.endswith(CONFLICT):
            self._is_waiting = False  # `on_applied` follows
        else:
            self._finish(error)

    def _on_last_indexes(self, read_index: int, last_indexes: dict[NodeId, int]) -> None:
        votes = {node: last <= read_index for node, last in last_indexes.items()}
        if vote_result(self._config.raft.conf, votes) is VoteResult.WON:
            self._finish(None)
        else:
            self._retry_later()

    def _retry_later(self) -> None:
        self._is_waiting = False
        if not self._is_retry_due:
            self._is_retry_due = True
            self._timers.at(self._clock.monotonic_ns() + RETRY_NS, self._retry)

    def _retry(self) -> None:
        self._is_retry_due = False
        self._run()

    def _finish(self, error: CommandError | None) -> None:
        request, self._is_waiting = self._queue.popleft(), False
        if error is None:
            request.on_commit()
            self._replica.publish(request.names, partial(request.done, None))
        else:
            request.done(error)
        self._run()
