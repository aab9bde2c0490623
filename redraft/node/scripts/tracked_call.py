"""Reports the keys that a tracking client's script reads and writes. As a wrapper, it costs other scripts nothing."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from redraft.commands.command import Kind
from redraft.node.scripts.calls import Call
from redraft.node.scripts.policy import CallPolicy
from redraft.node.sessions.script_reads import tracked_keys
from redraft.node.sessions.write_digests import KeyAccess, write_accesses
from redraft.shard.script_context import ScriptContext


class TrackedCall(Call):
    """Wraps one script invocation."""

    __slots__ = ("_context", "_effects", "_inner", "_known", "_send")

    def __init__(
        self, policy: CallPolicy, inner: Call, context: ScriptContext | None, send: Callable[[list[KeyAccess]], None]
    ) -> None:
        """`context` is None for a read-only script."""
        super().__init__(policy)
        self._inner = inner
        self._context = context
        self._send = send
        self._effects = 0
        self._known: set[bytes] = set()
        """The keys whose last reported access is a read."""
        self._report([])  # the receiver counts the runs

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        command = self._policy.find(argv)
        if keys := [key for key in tracked_keys(command, argv) if key not in self._known]:
            self._known.update(keys)
            self._report([*map(KeyAccess, keys)])
        reply = self._inner.call(argv)
        if command.kind is Kind.DATA_WRITE and self._context is not None:
            effects = self._context.effects_from(self._effects)
            self._effects += len(effects)
            if writes := [each for effect in effects for each in write_accesses(*effect)]:
                self._known.difference_update([each.key for each in writes])
                self._report(writes)
        return reply

    def _report(self, accesses: list[KeyAccess]) -> None:
        self._policy.site.report(partial(self._send, accesses))  # a discarded run may have used other keys
