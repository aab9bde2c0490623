"""Suspends eviction in a cluster upgraded from a version that accepted `maxmemory-policy` but never evicted.

Such a cluster may be at `maxmemory` with a policy that had no effect, so enforcing the policy would delete keys. The
hold is part of the cluster metadata (`ClusterMetadata.eviction_hold`): it survives restarts and restores, and applies
to nodes that join later. Setting an evicting policy with CONFIG SET lifts it on that node immediately, and for the
whole cluster as soon as every node supports `ConfirmEviction`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from redraft.cluster.changes import ConfirmEviction
from redraft.cluster.metadata_group import MetadataGroup
from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.levels import EVICTION_HOLD, EVICTIONS
from redraft.node.peers.metadata_proposals import MetadataProposals

log = logging.getLogger("redraft.node")


class EvictionHold:
    """One node's view of the hold."""

    def __init__(
        self, settings: Settings, config: MetadataGroup, proposals: MetadataProposals, on_change: Callable[[], None]
    ) -> None:
        """`on_change` is called when `is_active` changes while there is a memory limit."""
        self._settings = settings
        self._config = config
        self._proposals = proposals
        self._on_change = on_change
        self._is_confirmed = False
        self._is_proposing = False
        self.is_active = True
        """Whether this node must not evict."""
        self.warning = ""
        """What the operator has to do; empty unless the hold overrides this node's settings."""
        settings.on_change("maxmemory-policy", self.refresh)
        settings.on_change("maxmemory", self.refresh)

    def refresh(self) -> None:
        """Update the hold after a change to the cluster metadata or the settings."""
        table, settings = self._config.table, self._settings
        # Until a version is announced, the local metadata may be too far behind to show the hold.
        is_unknown = all(record.level < EVICTIONS for record in table.nodes.values())
        was_active, self.is_active = self.is_active, (table.eviction_hold or is_unknown) and not self._is_confirmed
        if self.is_active != was_active and settings.maxmemory:
            self._on_change()
        previous, self.warning = self.warning, self._warning() if table.eviction_hold and self.is_active else ""
        if self.warning and not previous:
            log.warning("%s", self.warning)
        elif previous and not self.is_active:
            log.warning("eviction is enabled, with maxmemory-policy %s", settings.maxmemory_policy)
        if table.eviction_hold and self._is_confirmed and table.level >= EVICTION_HOLD and not self._is_proposing:
            self._is_proposing = True
            self._proposals.propose(ConfirmEviction(), self._on_proposal_ended)

    def _warning(self) -> str:
        policy = self._settings.maxmemory_policy
        if policy == "noeviction" or not self._settings.maxmemory:
            return ""
        return (
            "eviction is suspended because the data was written by a version that never evicted, so writes over"
            f" maxmemory are refused; to enable it, run CONFIG SET maxmemory-policy {policy}"
        )

    def on_policy_set(self) -> None:
        """A CONFIG SET of `maxmemory-policy` has succeeded, even if the value is unchanged."""
        # Choosing noeviction here must not enable the policies of other nodes.
        self._is_confirmed = self._settings.maxmemory_policy != "noeviction"
        self.refresh()

    def _on_proposal_ended(self, error: CommandError | None) -> None:
        """Propose again if the proposal timed out."""
        self._is_proposing = False
        self.refresh()
