"""The one slot that a script keeps to (Redis: scriptVerifyClusterState).

Two slots of one shard may be parted at any time, and a script that touches both fails from then on. So where clients go
by slots, a function or a script with a shebang is refused the second slot from the start, unless it has the flag
`allow-cross-slot-keys`. Its slot is that of the first key that it was given, or else of the first that it touches.

The check wraps a run, so that other runs pay nothing for it.
"""

from __future__ import annotations

from typing import Any

from redraft.errors import CommandError
from redraft.node.scripts.calls import Call, Rules
from redraft.slots import key_slot

ANOTHER_SLOT = "ERR Script attempted to access keys that do not hash to the same slot"


class OneSlotCall(Call):
    """A run of a script, or a series of them, each of which keeps to one slot."""

    __slots__ = ("_argvs", "_inner", "_slot")

    def __init__(self, scripts: Rules, inner: Call, argvs: list[list[bytes]]) -> None:
        super().__init__(scripts)
        self._inner = inner
        self._argvs = argvs
        self._slot = _maybe_given_slot(argvs[0])

    def begin(self, position: int) -> None:
        """A later call of the series begins."""
        self._slot = _maybe_given_slot(self._argvs[position])
        self._inner.begin(position)

    def step(self) -> None:
        """The script is at work."""
        self._inner.step()

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        command = self._scripts.find(argv)
        try:
            slots = [key_slot(argv[position]) for position in command.key_positions(argv)]
        except CommandError:
            slots = []  # the command will refuse it, in its own words
        for slot in slots:
            if self._slot is None:
                self._slot = slot
            elif slot != self._slot:
                raise CommandError(ANOTHER_SLOT)
        return self._inner.call(argv)


def _maybe_given_slot(argv: list[bytes]) -> int | None:
    return key_slot(argv[3]) if int(argv[2]) else None
