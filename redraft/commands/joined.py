"""Coalescing of a run of calls into one equivalent logged command.

SETs without options are logged as one MSET. With 16-byte keys and 3-byte values that takes 32 bytes per command instead
of 45, and a follower decodes the flat array in 0.2 µs per command instead of 0.6. A command opts in with `joined=`, so
the batch needs no command-specific logic.
"""

from __future__ import annotations

from itertools import chain

MAX_BYTES = 1 << 20
"""Larger runs are not coalesced, because the copying would outweigh the savings."""


class Joined:
    r"""The rule for coalescing calls of one command.

    >>> sets = Joined(b"SET", b"MSET", 3)
    >>> sets.begin(2)
    b'*5\r\n$4\r\nMSET\r\n'
    """

    __slots__ = ("_argc", "_encoded_target", "_head", "_target_name")

    def __init__(self, name: bytes, target_name: bytes, argc: int) -> None:
        """Calls spelled exactly `name`, with `argc` arguments including the name, become one call of `target_name` with
        their arguments concatenated."""
        self._argc = argc
        self._target_name = target_name
        self._encoded_target = b"$%d\r\n%b\r\n" % (len(target_name), target_name)
        self._head = b"*%d\r\n$%d\r\n%b\r\n" % (argc, len(name), name)
        """The RESP prefix of each original call."""

    def maybe_arguments(self, argvs: list[list[bytes]], packed: bytes) -> bytes | None:
        """Extract the coalesced command's encoded arguments from `packed`, the RESP encoding of the calls.

        Returns None if the calls are too large or ineligible, or if an argument contains the call prefix.
        """
        head = self._head
        if not packed.startswith(head) or len(packed) > MAX_BYTES:
            return None
        if len(argvs) == 1:
            return packed.removeprefix(head)
        # Each call begins with the head, which cannot overlap itself. If it occurs more often, an argument holds it.
        arguments = packed.replace(head, b"")
        is_exact = len(packed) - len(arguments) == len(head) * len(argvs)
        return arguments if is_exact and set(map(len, argvs)) == {self._argc} else None

    def maybe_call(self, argvs: list[list[bytes]]) -> tuple[bytes, ...] | None:
        """Coalesce unencoded calls into one. Returns None if they are ineligible."""
        if len(argvs) == 1 or set(map(len, argvs)) != {self._argc}:
            return None
        words = [*chain.from_iterable(argvs)]
        del words[:: self._argc]
        return (self._target_name, *words)

    def begin(self, count: int) -> bytes:
        """The RESP prefix for the arguments of `count` coalesced calls."""
        return self._head if count == 1 else b"*%d\r\n%b" % ((self._argc - 1) * count + 1, self._encoded_target)
