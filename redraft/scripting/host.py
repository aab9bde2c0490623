"""What a running script may ask of whoever runs it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from redraft.errors import CommandError

LOADING_STEPS = 5000
"""Steps that a library may take to load: half a second or so, as in Redis."""


class Host(Protocol):
    """One run's view of the world outside.

    An exception other than CommandError ends the script at once, which cannot catch it, and leaves `Interpreter.run`.
    """

    def begin(self, position: int) -> None:
        """The requests that follow come from the call at `position` of a series. This is not called for the first call,
        at position 0, nor for one that asks nothing."""

    def call(self, argv: list[bytes]) -> Any:
        """Execute a command: `redis.call` and `redis.pcall`. Answers a reply value of `resp.reply`.

        Raises or answers CommandError with Redis's words for scripts ("ERR Unknown Redis command called from script").
        """

    def write_blindly(self, position: int, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Execute writes that Lua has held back. Each is the command `Series.blind` with a key and a value, and was the
        first request of a later call of the series. The last of these calls is at `position` and may still run; the
        others have ended."""

    def may_call(self, argv: list[bytes]) -> bool:
        """Whether the script's user may execute a command: `redis.acl_check_cmd`.

        Raises CommandError if there is no such command.
        """

    def set_repl(self, flags: int) -> None:
        """`redis.set_repl`: which effects from here on are replicated (bits: 1 to the AOF, 2 to replicas)."""

    def log(self, level: int, text: bytes) -> None:
        """`redis.log`. `level` is 0 (debug), 1 (verbose), 2 (notice) or 3 (warning)."""

    def step(self) -> None:
        """Called many times a millisecond while the script computes. To end it, raise CommandError with what it answers
        ("ERR Script killed by user with SCRIPT KILL..."); the script cannot catch it.
        """


class Loading:
    """The host of a library that is being loaded. It can call no commands, and must not take long."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._steps = 0

    def begin(self, position: int) -> None:
        pass

    def call(self, argv: list[bytes]) -> Any:
        raise CommandError("ERR redis.call can only be called inside a script invocation")

    def write_blindly(self, position: int, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        pass

    def may_call(self, argv: list[bytes]) -> bool:
        return False

    def set_repl(self, flags: int) -> None:
        pass

    def log(self, level: int, text: bytes) -> None:
        self._host.log(level, text)

    def step(self) -> None:
        self._steps += 1
        if self._steps > LOADING_STEPS:
            raise CommandError("ERR FUNCTION LOAD timeout")
        self._host.step()
