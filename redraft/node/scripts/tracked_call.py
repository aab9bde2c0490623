"""Reports the undeclared keys that a tracking client's script reads. As a wrapper, it costs other scripts nothing."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from redraft.commands.footprint import footprint
from redraft.commands.scopes import key_names
from redraft.node.scripts.calls import READ, Call
from redraft.node.scripts.policy import CallPolicy


class TrackedCall(Call):
    """Wraps one script invocation."""

    __slots__ = ("_inner", "_known", "_report")

    def __init__(
        self, policy: CallPolicy, inner: Call, argv: list[bytes], report: Callable[[list[bytes]], None]
    ) -> None:
        super().__init__(policy)
        self._inner = inner
        self._report = report
        self._known = set(argv[3 : 3 + int(argv[2])])

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        command = self._policy.find(argv)
        if command.kind is READ:
            reads = key_names(footprint(command, argv, 0).reads)
            if keys := [key for key in reads if key not in self._known]:
                self._known.update(keys)
                self._report(keys)
        return self._inner.call(argv)
