"""The output of the Raft core, following the contract of etcd's Ready. The driver must:

1. Send `urgent` messages, without waiting for persistence.
2. Install `snapshot`, replacing the state machine and log, then persist `entries` and `hard_state`. `must_sync` says
   whether that needs an fsync; a new commit index alone does not.
3. Send `messages` once this Ready and all earlier ones are durable.
4. Apply `committed` entries, which are already durable, in order. Serve each of `reads` once its index is applied.
5. After an fsync, call `advance`, in the order the Readies were taken.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from redraft.ids import Index, NodeId
from redraft.raft.messages import AnyMessage, Entry, HardState, SnapshotMeta


class ReadState(msgspec.Struct, frozen=True):
    """A confirmed read index: the read identified by `context` is linearizable once `index` is applied."""

    context: int
    index: Index


class Ready(msgspec.Struct):
    """One batch of work for the driver."""

    hard_state: HardState | None = None
    """Term, vote, commit index and vote promise; None if unchanged since the last fsync, or without `must_sync`."""
    entries: Sequence[Entry] = ()
    """Entries to persist, replacing any at the same or higher indexes."""
    committed: Sequence[Entry] = ()
    """Entries to apply."""
    must_sync: bool = False
    """Whether an fsync must come before `advance`."""
    urgent: Sequence[AnyMessage] = ()
    """A leader's messages: they need not wait for its own disk."""
    messages: Sequence[AnyMessage] = ()
    """Votes and acknowledgements, to be sent only after this Ready is durable."""
    reads: Sequence[ReadState] = ()
    snapshot: SnapshotMeta | None = None
    """The snapshot that arrived and is to be installed."""
    snapshot_requests: Sequence[NodeId] = ()
    """Followers that need a snapshot. The driver delivers one, then calls `send_snapshot`."""
    log_epoch: int = 0
    """`Log.epoch` when this Ready was taken, so that `advance` can detect replaced entries."""
    forces_sync: bool = False
    """Whether the fsync must not be deferred: `hard_state` has a new term or vote, or a longer vote promise, or
    `entries` replace others. Losing a vote can give a term two leaders. Replaced entries that return would hide the
    loss of acknowledged ones from older peers, which compare only the length of the log."""
