"""Restricts a script to one hash slot (Redis: scriptVerifyClusterState).

A migration can separate two slots of a shard at any time, breaking scripts that access both. So with `redirect moved`,
functions and shebang scripts are always denied a second slot unless flagged `allow-cross-slot-keys`. The allowed slot
is that of the first declared key, or else of the first key accessed.

The check is a wrapper, so it costs other scripts nothing.
"""

from __future__ import annotations

from typing import Any

from redraft.errors import CommandError
from redraft.node.scripts.calls import Call
from redraft.node.scripts.policy import CallPolicy
from redraft.slots import key_slot

ANOTHER_SLOT = "ERR Script attempted to access keys that do not hash to the same slot"


class SingleSlotCall(Call):
    """Wraps a script invocation or series, restricting each invocation to one slot."""

    __slots__ = ("_argvs", "_inner", "_slot")

    def __init__(self, policy: CallPolicy, inner: Call, argvs: list[list[bytes]]) -> None:
        super().__init__(policy)
        self._inner = inner
        self._argvs = argvs
        self._slot = _declared_slot(argvs[0])

    def begin(self, position: int) -> None:
        """Start the next invocation of the series."""
        self._slot = _declared_slot(self._argvs[position])
        self._inner.begin(position)

    def step(self) -> None:
        """Periodic hook of the running script."""
        self._inner.step()

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        command = self._policy.find(argv)
        try:
            slots = [key_slot(argv[position]) for position in command.key_positions(argv)]
        except CommandError:
            slots = []  # the command reports its own error
        for slot in slots:
            if self._slot is None:
                self._slot = slot
            elif slot != self._slot:
                raise self._policy.rejection(argv, ANOTHER_SLOT)
        return self._inner.call(argv)


def _declared_slot(argv: list[bytes]) -> int | None:
    return key_slot(argv[3]) if int(argv[2]) else None
