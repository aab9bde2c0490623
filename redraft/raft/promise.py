"""The vote promise: by replying to a leader, a member agrees to refuse votes for a while (thesis section 6.4.1).

The leader's lease depends on it (`raft.rounds`). Only a leadership transfer overrides it, because the leader then gives
up its lease. After aborting a transfer the leader uses leases again. Its messages carry the number of transfers aborted
in this term, and a member that replied to one ignores delayed messages of those transfers.

A restarted member may have replied just before it stopped, so it waits out the longest promise recorded on disk.
"""

from __future__ import annotations

from redraft.raft.config import RaftConfig
from redraft.raft.messages import NO_HANDOVER


class Promise:
    """Timers that enforce one member's vote promise."""

    __slots__ = ("_given_up", "_no_handover_ticks", "called", "held_ticks", "ms", "ticks")

    def __init__(self, ms: int, ticks: int) -> None:
        """Start with a possible earlier promise of duration `ms` that expires in `ticks`."""
        self.ms = ms
        """Duration of the longest promise that may still be active, under the settings it was made with."""
        self.ticks = ticks
        """Remaining ticks in which this member refuses votes, even if it learns of higher terms."""
        self.held_ticks = 0
        """Remaining ticks in which a woken member waits for its leader before voting. No lease depends on this."""
        self._no_handover_ticks = ticks
        """Remaining ticks in which transfers are refused too: the member may have acknowledged an abort before it
        restarted."""
        self._given_up = 0
        """Number of aborted transfers reported by this term's leader."""
        self.called = NO_HANDOVER
        """The transfer this member should campaign for, unless a later message aborts it."""

    def tick(self, ticks: int = 1) -> None:
        """Count the timers down by `ticks`."""
        self.ticks = max(0, self.ticks - ticks)
        self.held_ticks = max(0, self.held_ticks - ticks)
        self._no_handover_ticks = max(0, self._no_handover_ticks - ticks)

    def begin_term(self) -> None:
        """Reset the per-term state; each leader numbers its own transfers."""
        self._given_up = self.held_ticks = 0
        self.called = NO_HANDOVER

    def renew(self, config: RaftConfig, given_up: int) -> None:
        """Renew the promise before replying to the leader."""
        self.held_ticks = 0
        if self.ticks <= config.election_ticks:
            # Any promise made under earlier settings expires before this one.
            self.ticks = config.election_ticks
            self.ms = config.promise_ms
        self._given_up = max(self._given_up, given_up)
        if self.called < given_up:
            self.called = NO_HANDOVER

    def prolong(self, ticks: int) -> None:
        """Extend the promise to at least `ticks`: the member may have answered a leader that it no longer remembers."""
        self.ticks = self._no_handover_ticks = max(self.ticks, ticks)

    def reconfigure(self, before: RaftConfig, config: RaftConfig) -> None:
        """Rescale the timers to a new tick duration."""
        self.ticks = config.ticks_of(self.ticks * before.tick_ms)
        self._no_handover_ticks = config.ticks_of(self._no_handover_ticks * before.tick_ms)

    def allows(self, handover: int, terms_ahead: int) -> bool:
        """Whether this member may take part in a transfer, which requires that it never acknowledged its abort. It
        cannot have done so in a term it never entered."""
        return not self._no_handover_ticks and (terms_ahead > 1 or handover >= self._given_up)
