"""What a member has promised its leader by answering it: to vote for nobody else for a while (thesis section 6.4.1).

The leader's lease rests on that (`raft.rounds`). Only a hand-over may break it: then the leader itself has asked for
the election, and has no lease any more. If a hand-over comes to nothing the leader gives it up, goes on, and has leases
again. Each of its messages says how many it has given up in this term, and a member that answers one takes no part in
those any more, however late their messages come.

A member that starts may have answered a leader just before. It does not know, so it waits for as long as it may have
promised: the longest promise is on its disk.
"""

from __future__ import annotations

from redraft.raft.config import RaftConfig
from redraft.raft.messages import NO_HANDOVER


class Promise:
    """The promise of one member."""

    __slots__ = ("_given_up", "_no_handover_ticks", "called", "held_ticks", "ms", "ticks")

    def __init__(self, ms: int, ticks: int) -> None:
        """A member has started that may have promised something `ms` long, which is over in `ticks`."""
        self.ms = ms
        """The longest promise that may not have run out, by the settings that it was given under."""
        self.ticks = ticks
        """For how long this member votes for nobody else, whatever it hears of later terms meanwhile, and from whom."""
        self.held_ticks = 0
        """For how long it holds on to a leader that it has not heard since a rest. No lease rests on that."""
        self._no_handover_ticks = ticks
        """For how long it takes no part in a hand-over either: before it started, it may have answered a message which
        said that the hand-over was given up."""
        self._given_up = 0
        """Hand-overs that this term's leader has said to have given up."""
        self.called = NO_HANDOVER
        """The hand-over that this member is to campaign for, unless a later message says that it was given up."""

    def tick(self, ticks: int = 1) -> None:
        """Time has passed."""
        self.ticks = max(0, self.ticks - ticks)
        self.held_ticks = max(0, self.held_ticks - ticks)
        self._no_handover_ticks = max(0, self._no_handover_ticks - ticks)

    def begin_term(self) -> None:
        """Another leader's hand-overs are counted anew."""
        self._given_up = self.held_ticks = 0
        self.called = NO_HANDOVER

    def renew(self, config: RaftConfig, given_up: int) -> None:
        """A leader was heard, and will be answered."""
        self.held_ticks = 0
        if self.ticks <= config.election_ticks:
            # What was promised by other settings has run out before this does.
            self.ticks = config.election_ticks
            self.ms = config.promise_ms
        self._given_up = max(self._given_up, given_up)
        if self.called < given_up:
            self.called = NO_HANDOVER

    def prolong(self, ticks: int) -> None:
        """Extend the promise to at least `ticks`: the member may have answered a leader that it no longer remembers."""
        self.ticks = self._no_handover_ticks = max(self.ticks, ticks)

    def reconfigure(self, before: RaftConfig, config: RaftConfig) -> None:
        """A tick has another length from now on."""
        self.ticks = config.ticks_of(self.ticks * before.tick_ms)
        self._no_handover_ticks = config.ticks_of(self._no_handover_ticks * before.tick_ms)

    def allows(self, handover: int, terms_ahead: int) -> bool:
        """Whether this member may help to elect a successor in a hand-over: it has answered no message which said that
        the hand-over was given up. (It cannot have answered the leader of a term that it has never entered.)"""
        return not self._no_handover_ticks and (terms_ahead > 1 or handover >= self._given_up)
