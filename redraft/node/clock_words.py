"""What nodes tell each other of their clocks (see `clocks`)."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import structs

from redraft.ids import FIRST_SHARD_GROUP, GroupId

Milliseconds = Annotated[int, msgspec.Meta(ge=-(1 << 53), le=1 << 53)]


class StateWord(msgspec.Struct, frozen=True, array_like=True):
    """What the sender knows of the time of a further shard's state, as `ClockWord` says it of the first one's."""

    group: GroupId
    state_ms: Milliseconds
    epoch: int


class ClockWord(msgspec.Struct, frozen=True, array_like=True):
    """What the sender's clocks show as the frame leaves; see `node.clocks`."""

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

    def of(self, group: GroupId) -> ClockWord:
        """This word with the state's time and epoch of the given shard."""
        if group == FIRST_SHARD_GROUP:
            return self
        for state in self.states:
            if state.group == group:
                return structs.replace(self, state_ms=state.state_ms, epoch=state.epoch)
        return structs.replace(self, state_ms=0, epoch=0)


def combine_words(words: list[tuple[GroupId, ClockWord]]) -> ClockWord:
    """One word for several shards, of which the first shard comes first. `ClockWord.of` takes it apart again."""
    states = [StateWord(group, word.state_ms, word.epoch) for group, word in words[1:]]
    return structs.replace(words[0][1], states=states)
