"""A node's pulse: what it says to each other node, again and again, whatever its main thread does.

A command of ten seconds, a value of 512 MB or a slow fsync holds up the thread that everything else of a node happens
in, Raft's heartbeats among it. So the pulse leaves from elsewhere (`server.sidecars.keepalive_main`; an event in the simulator),
and goes by what the main thread has left on its *board*: a few words of memory that both of them see. A node that is
neither held up nor in the middle of a large frame has nothing to excuse, and its pulse says nothing. How others read it
is in `liveness`.

Invariants: a word of the board is written whole; each means something without the others.
"""

from __future__ import annotations

from typing import Protocol

import msgspec

from redraft.errors import RedraftError
from redraft.ids import MOST_SHARDS, NO_NODE, GroupId, NodeId, Term

MOST_GROUPS = MOST_SHARDS + 1
"""The most groups whose leaders fit on the board, counting the config group and the shards."""
MOST_PULSE_BYTES = 32 * 1024
STALL_INTERVALS = 2
"""After so many heartbeats without a finished tick the main thread counts as held up."""
ASLEEP_INTERVALS = 3
"""While the main thread sleeps, the pulse's interval is this many times longer; and it sleeps for so many heartbeats at
most unless all groups rest. What holds it up then is excused a little later, and still before anybody misses it."""
MOST_SENDERS = 64
"""The most nodes for which the board records incoming bytes."""

_PROGRESS = 0
_INTERVAL = 1
_GROUPS = 2
"""The word of the board that says how many beliefs follow. Each group's is at its number."""
_BELIEFS = 3
_SENDERS = _BELIEFS + MOST_GROUPS
WORDS = _SENDERS + 2 * MOST_SENDERS
"""The board's size, in words of eight bytes."""

_LEADER_BITS = 20
_MOST_TERM = 1 << (63 - _LEADER_BITS)


class PulseError(RedraftError):
    """What has come is no pulse."""


class Belief(msgspec.Struct, frozen=True, array_like=True):
    """Whom a node takes for a group's leader."""

    group: GroupId
    term: Term
    leader: NodeId


class Pulse(msgspec.Struct, frozen=True, array_like=True):
    """What a pulse says at each beat."""

    progress: int
    """When the main thread last finished a tick, by the sender's clock. Only a change of it means anything."""
    stalled_ms: int
    """For how long it has been held up; 0 if it is not."""
    receiving: bool
    """Whether bytes of an unfinished frame from the receiver have just arrived there."""
    beliefs: list[Belief]
    """Told only where something is to be excused."""

    @property
    def excuses(self) -> bool:
        """Whether it says anything that could not be heard from Raft itself."""
        return self.stalled_ms > 0 or self.receiving


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Pulse).decode


def encode_pulse(pulse: Pulse) -> bytes:
    """The bytes of a pulse, to be put into a frame."""
    return _encode(pulse)


def decode_pulse(data: bytes | memoryview) -> Pulse:
    """The pulse that some bytes hold. Raises PulseError."""
    try:
        return _decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise PulseError(f"a pulse that cannot be read: {error}") from error


class Words(Protocol):
    """Whole numbers of 64 bits: a list, or memory that two processes see."""

    def __getitem__(self, place: int, /) -> int: ...

    def __setitem__(self, place: int, value: int, /) -> None: ...


class Board:
    """What the main thread leaves, and the pulse reads. A belief is one word, so that no reader finds the term of one
    and the leader of another."""

    def __init__(self, words: Words) -> None:
        self._words = words
        self._senders: dict[NodeId, int] = {}

    # Called by the main thread.

    def on_progress(self, now_ns: int) -> None:
        """Record when the main thread finished a tick or, if it sleeps, when it is expected to finish the next."""
        self._words[_PROGRESS] = now_ns

    def beats_every(self, interval_ms: int) -> None:
        """Set the heartbeat interval, which is also the pulse's."""
        self._words[_INTERVAL] = interval_ms

    def believes(self, group: GroupId, term: Term, leader: NodeId) -> None:
        """Record which node the main thread takes for a group's leader."""
        if group < MOST_GROUPS:
            fits = term < _MOST_TERM and leader < 1 << _LEADER_BITS
            self._words[_BELIEFS + group] = term << _LEADER_BITS | leader if fits else 0
            if group >= self._words[_GROUPS]:
                self._words[_GROUPS] = group + 1

    def receives(self, sender: NodeId, now_ns: int) -> None:
        """Bytes of an unfinished frame have come from a node."""
        place = self._senders.get(sender)
        if place is None:
            if len(self._senders) == MOST_SENDERS:
                return
            place = self._senders[sender] = _SENDERS + 2 * len(self._senders)
            self._words[place + 1] = now_ns
            self._words[place] = sender
        self._words[place + 1] = now_ns

    # Called by the pulse.

    def pause_ms(self, now_ns: int) -> int:
        """How long it waits for its next beat; 0 before the main thread has said how often that is to be."""
        return self._words[_INTERVAL] * (ASLEEP_INTERVALS if self._words[_PROGRESS] > now_ns else 1)

    def pulse_for(self, receiver: NodeId, now_ns: int) -> Pulse:
        """What to tell a node."""
        words = self._words
        patience_ns = STALL_INTERVALS * words[_INTERVAL] * 1_000_000
        progress = words[_PROGRESS]
        silent_ns = now_ns - progress
        received_ns = next((words[at + 1] for at in range(_SENDERS, WORDS, 2) if words[at] == receiver), 0)
        receiving = bool(received_ns) and now_ns - received_ns <= patience_ns
        stalled_ms = silent_ns // 1_000_000 if silent_ns > patience_ns else 0
        return Pulse(progress, stalled_ms, receiving, self._beliefs() if stalled_ms or receiving else [])

    def _beliefs(self) -> list[Belief]:
        words, beliefs = self._words, []
        for group in range(words[_GROUPS]):
            term, leader = divmod(words[_BELIEFS + group], 1 << _LEADER_BITS)
            if leader != NO_NODE:
                beliefs.append(Belief(GroupId(group), Term(term), NodeId(leader)))
        return beliefs
