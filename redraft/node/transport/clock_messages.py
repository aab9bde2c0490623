"""What nodes tell each other of their clocks (see `clocks`)."""

from __future__ import annotations

from typing import Annotated

import msgspec

from redraft.ids import FIRST_SHARD_GROUP, GroupId

Milliseconds = Annotated[int, msgspec.Meta(ge=-(1 << 53), le=1 << 53)]


class StateWord(msgspec.Struct, frozen=True, array_like=True):
    """What the sender knows of the time of a further shard's state, as `ClockWord` says it of the first one's."""

    group: GroupId
    state_ms: Milliseconds
    epoch: int


class ClockWord(msgspec.Struct, frozen=True, array_like=True):
    """What the sender's clocks show as the frame leaves; see `node.replica.shard_clock`."""

    wall_ms: Milliseconds
    steady_ms: Milliseconds
    """The sender's monotonic clock; only differences mean anything."""
    state_ms: Milliseconds = 0
    """The sender's estimate of the state's time; 0 if it has none."""
    is_wrong: bool = False
    """Whether the sender takes its own wall clock to be wrong."""
    epoch: int = 0
    """The term in which the state's time was set, as the sender knows it."""
    states: list[StateWord] = []
    """The state's time and epoch of each further shard."""


ShardWord = ClockWord | StateWord
"""What tells the time and the epoch of one shard's state."""


class ShardWords(dict[GroupId, ShardWord]):
    """A word taken apart by shards."""

    def __init__(self, word: ClockWord) -> None:
        super().__init__({state.group: state for state in word.states})
        self[FIRST_SHARD_GROUP] = word

    def __missing__(self, group: GroupId) -> ShardWord:
        """The sender has told nothing of a shard that rests there."""
        return StateWord(group, 0, 0)
