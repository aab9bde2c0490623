"""What nodes tell each other of promises: how far the teller is, and how far the receiver had been.

A *life* is one run of a node's process, known by a token that is drawn at its start. (A process that is overtaken by a
copy of its directory, or drops entries of a damaged log, begins another life, as if it had been started again: see
`memory`.) A node keeps the tokens of its last starts, each with how far its groups' logs went then (`Start`), and tells
them. So a copy of a directory is known by a start that the node has had and the copy has not, and a disk that was put
back or has lost writes by what the log had at the first start after a life, when more had been promised in it.

Example. Node 3 promised entry 300 in the life a, and others remember that. It comes back as the life c with the
starts a, c; at c its log went to entry 100: it has forgotten. It comes back with the starts x, c: it has forgotten
the life a. It comes back with the starts a, b, c, and at b its log went to entry 310: it has forgotten nothing that
they know of.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from redraft.ids import NodeId, Term
from redraft.raft.messages import Position


class Start(msgspec.Struct, frozen=True, array_like=True):
    """The beginning of one life of a node."""

    token: str
    ends: dict[int, Position] = {}
    """For each group, the term and the last index of its log, as the start found them."""
    whole: dict[int, int] = {}
    """The groups in which the node had forgotten something and has caught up in this life. Each has the highest number
    of the starts that the node was told it had forgotten, or this start's own."""
    number: int = 0
    """Which of its starts it is. Those that come after it has caught up have higher numbers than those it forgot."""


class Remembered(msgspec.Struct, frozen=True, array_like=True):
    """The most that a member of a group is known to have promised."""

    token: str = ""
    """The process that had promised it; empty if only messages of the member are known."""
    number: int = 0
    """The number of the start with which that process began."""
    position: Position = Position()
    later_token: str = ""
    """A later life that was not trusted when it was last heard. It may have caught up since, and promised anything."""
    later_number: int = 0

    def newest(self) -> Remembered:
        """The last life that is known, without its promises."""
        if self.later_token:
            return Remembered(self.later_token, self.later_number)
        return Remembered(self.token, self.number)

    def as_of_newest(self) -> Remembered:
        """The last life that is known, with the promises of the earlier one: a node that lacks it lacks those too."""
        return msgspec.structs.replace(self.newest(), position=self.position)


NEW = Remembered()
"""What a node notes as forgotten in a group whose log is new to it, if nothing suggests an earlier log."""


class Had(msgspec.Struct, frozen=True, array_like=True):
    """What a node had in a group that it was taken out of."""

    log_end: Position = Position()
    voters: tuple[NodeId, ...] = ()


class GroupStanding(msgspec.Struct, frozen=True, array_like=True):
    """One group's part of what a node tells."""

    group: int
    term: Term
    promised: Position
    """What others may hold the sender to."""
    log_end: Position
    """The term and index of its last durable entry."""
    voters: tuple[NodeId, ...]
    """The voters of the group that the sender knows of."""
    forgetful: bool = False
    """Whether the sender knows that it has forgotten something, and has not caught up yet."""
    of_you: Remembered = Remembered()
    """What it remembers of the receiver."""
    has_left: bool = False
    """Whether the sender was taken out of the group, and has let go of its log: where that ended and who voted then is
    what it tells."""
    is_new: bool = False
    """Whether the sender is forgetful only because its log is new. An older version neither says nor reads it."""


class Standing(msgspec.Struct, frozen=True, array_like=True):
    """What a node tells another of itself, and of the other."""

    starts: tuple[Start, ...]
    """The sender's last starts."""
    heard: str
    """The token of the receiver's last life that the sender has heard of."""
    groups: tuple[GroupStanding, ...]
    gone: tuple[NodeId, ...] = ()
    """The nodes that were last removed from the cluster, and so from all groups: nobody waits for them."""
    disk_is_full: bool = False
    """Whether less than `disk-reserve` is free on the sender's disk."""


def has_forgotten(starts: Sequence[Start], group: int, known: Remembered) -> bool:
    """Whether a node that tells of these last starts has less in a group than is known of it."""
    if known.later_token and has_forgotten(starts, group, known.newest()):
        return True
    tokens = [start.token for start in starts]
    later = starts
    if known.token in tokens:
        later = starts[tokens.index(known.token) + 1 :]
    elif known.token and starts and known.number >= starts[0].number:
        # That start should be among them: this is a copy from before it.
        return not any(start.whole.get(group, 0) >= known.number for start in starts)
    if not later or any(group in start.whole for start in later):
        return False
    return later[0].ends.get(group, Position()) < known.position


def is_overtaken(starts: Sequence[Start], known: Remembered) -> bool:
    """Whether others know a life of the node that is not among `starts`, and no earlier than the last of them."""
    life = known.newest()
    return bool(life.token) and life.number >= starts[-1].number and all(each.token != life.token for each in starts)
