"""Reports the keys that a tracking client's script reads. As a wrapper, it costs other scripts nothing."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from redraft.node.clients.script_reads import tracked_keys
from redraft.node.scripts.calls import Call
from redraft.node.scripts.policy import CallPolicy


class TrackedCall(Call):
    """Wraps one script invocation."""

    __slots__ = ("_inner", "_known", "_report")

    def __init__(self, policy: CallPolicy, inner: Call, report: Callable[[list[bytes]], None]) -> None:
        super().__init__(policy)
        self._inner = inner
        self._report = report
        self._known: set[bytes] = set()

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        if keys := [key for key in tracked_keys(self._policy.find(argv), argv) if key not in self._known]:
            self._known.update(keys)
            self._policy.site.report(partial(self._report, keys))  # a discarded run may have read other keys
        return self._inner.call(argv)
