"""Commands that follow the links between values (`values.linked`), and so use keys that they do not name.

Which keys those are depends on the data, and they may be in other shards. Routing, locks and WATCH can therefore not
allow for them in advance. Such a command declares `links=`, with a function `follow` that executes a call as several
that do name their keys. It runs like a script: speculatively, and at a coordinator if it needs another shard.

A **write** is logged as usual if it is certain to need no other key, which is the common case:

1. Its handler raises `NEEDS_LINKS` if it would have to use another key, before it changes anything.
2. The leader does not log a call that might fail in this way (`node.replica.access.link_check`). It executes the call
   speculatively instead, and answers that error by `follow` (`node.scripts.linked_calls`).

A **read** is routed by `may_cross_slots`, or is `coordinated`. Its `follow` runs at the coordinator
(`sharding.transactions.multikey.linked`). A read with keys locks those, and then each key that its calls name. A
`coordinated` one locks all shards.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, Protocol

from redraft.commands.unfinished import Steps
from redraft.errors import CommandError

NEEDS_LINKS = "TRYAGAIN the key has just been linked to another one, and nothing was changed"


class LinkedCalls(Protocol):
    """What the `follow` of a write can do. A run may be repeated, so it must be deterministic."""

    @property
    def is_predicting(self) -> bool:
        """Whether the replies so far may be wrong, and of any type. The run will then be repeated."""

    def call(self, argv: list[bytes]) -> Any:
        """Execute a data command in the selected database, without following its links. Returns its reply or error."""

    def all_or_nothing(self) -> AbstractContextManager[None]:
        """A block whose writes are undone if it raises CommandError. At a coordinator, the whole transaction or script
        then fails. Blocks cannot be nested."""


class LinkedReads(LinkedCalls, Protocol):
    """What the `follow` of a read can do."""

    def call_shards(self, argv_for: Callable[[bool], list[bytes]], key: bytes | None = None) -> list[Any]:
        """Execute an internal read without keys in every shard, or only in that of a key that the command names.
        `argv_for` is told whether the reply may be `Unfinished`."""

    def may_read(self, key: bytes) -> bool:
        """Whether the client's user may read a key."""

    def exceeds_reply_limit(self, size: int) -> bool:
        """Whether a reply of this many bytes is too large."""

    def postpone(self) -> None:
        """Give up the locks, and run again once other clients have had a turn. Never returns."""

    def finish(self, steps_for: Callable[[int], Steps]) -> Any:
        """Return the reply that some steps compute. They run in time slices and without locks if they can. In that
        case `steps_for` is given the protocol in which they may encode the reply, and otherwise 0."""


@dataclass(frozen=True, kw_only=True)
class Links:
    """How a command deals with links. A write that has this must also have a `growth`, if only `growth.LINKS`."""

    follow: Callable[[Any, list[bytes]], Any] | None = None
    """Takes `LinkedCalls` or `LinkedReads` and a call, and returns the reply. May raise CommandError."""
    keys: slice | None = None
    """The arguments that name the keys whose links a write follows. None if it always needs `follow`."""
    concerns: Callable[[object], bool] = lambda _: True
    """Whether a write may need `follow` if one of those keys has a certain value."""
    is_contained: Callable[[Any, list[bytes]], bool] | None = None
    """Whether a call with one key needs no `follow`, although it `concerns` the value. That must still hold after any
    write that is not speculated, unless its `gives_links` has the key."""
    is_last_resort: bool = False
    """Whether to use `follow` only on evidence of links, because the command also serves types that have none."""
    gives_links: Callable[[Any, list[bytes]], list[bytes] | None] | None = None
    """Takes a `Context` and a call. Returns the keys to which the write may give links, or for which it may change
    `is_contained`; None for any key."""


def needs_links(reply: object) -> bool:
    """Whether a reply is the error `NEEDS_LINKS`."""
    return isinstance(reply, CommandError) and reply.text == NEEDS_LINKS
