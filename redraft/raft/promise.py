"""The vote promise: by replying to a leader, a member agrees to refuse votes for a while (thesis section 6.4.1).

The leader's lease depends on it (`raft.rounds`). Only a leadership transfer overrides it, because the leader then gives
up its lease. After aborting a transfer the leader uses leases again. Its messages carry the number of transfers aborted
in this term, and a member that replied to one ignores delayed messages of those transfers.

A restarted member may have replied just before it stopped, so it waits out the longest promise recorded on disk.
"""

from __future__ import annotations

from redraft.raft.config import RaftConfig
from redraft.raft.messages import NO_TRANSFER


class VotePromise:
    """Timers that enforce one member's vote promise."""

    __slots__ = ("_aborted_transfers", "_no_transfer_ticks", "ms", "pending_transfer", "ticks", "wake_grace_ticks")

    def __init__(self, ms: int, ticks: int) -> None:
        """Start with a possible earlier promise of duration `ms` that expires in `ticks`."""
        self.ms = ms
        """Duration of the longest promise that may still be active, under the settings it was made with."""
        self.ticks = ticks
        """Remaining ticks in which this member refuses votes, even if it learns of higher terms."""
        self.wake_grace_ticks = 0
        """Remaining ticks in which a woken member waits for its leader before voting. No lease depends on this."""
        self._no_transfer_ticks = ticks
        """Remaining ticks in which transfers are refused too: the member may have acknowledged an abort before it
        restarted."""
        self._aborted_transfers = 0
        """Number of aborted transfers reported by this term's leader."""
        self.pending_transfer = NO_TRANSFER
        """The transfer this member should campaign for, unless a later message aborts it."""

    def tick(self, ticks: int = 1) -> None:
        """Count the timers down by `ticks`."""
        self.ticks = max(0, self.ticks - ticks)
        self.wake_grace_ticks = max(0, self.wake_grace_ticks - ticks)
        self._no_transfer_ticks = max(0, self._no_transfer_ticks - ticks)

    def begin_term(self) -> None:
        """Reset the per-term state; each leader numbers its own transfers."""
        self._aborted_transfers = self.wake_grace_ticks = 0
        self.pending_transfer = NO_TRANSFER

    def renew(self, config: RaftConfig, aborted_transfers: int) -> None:
        """Renew the promise before replying to the leader."""
        self.wake_grace_ticks = 0
        if self.ticks <= config.election_ticks:
            # Any promise made under earlier settings expires before this one.
            self.ticks = config.election_ticks
            self.ms = config.promise_ms
        self._aborted_transfers = max(self._aborted_transfers, aborted_transfers)
        if self.pending_transfer < aborted_transfers:
            self.pending_transfer = NO_TRANSFER

    def extend(self, ticks: int) -> None:
        """Extend the promise to at least `ticks`: the member may have answered a leader that it no longer remembers."""
        self.ticks = self._no_transfer_ticks = max(self.ticks, ticks)

    def is_renewable(self, config: RaftConfig) -> bool:
        """Whether `renew` would restart all running timers."""
        return self.ticks <= config.election_ticks and not self._no_transfer_ticks

    def reconfigure(self, before: RaftConfig, config: RaftConfig) -> None:
        """Rescale the timers to a new tick duration."""
        self.ticks = config.ticks_of(self.ticks * before.tick_ms)
        self._no_transfer_ticks = config.ticks_of(self._no_transfer_ticks * before.tick_ms)

    def allows(self, transfer_id: int, terms_ahead: int) -> bool:
        """Whether this member may take part in a transfer, which requires that it never acknowledged its abort. It
        cannot have done so in a term it never entered."""
        return not self._no_transfer_ticks and (terms_ahead > 1 or transfer_id >= self._aborted_transfers)
