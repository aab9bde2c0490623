"""Calls in a row that are logged as one call of another command, which does the same to the data.

SETs without options are logged as one MSET: 32 bytes a command in place of 45 (keys of 16 bytes, values of 3), and a
follower decodes one flat array: 0.2 µs a command in place of 0.6 (measured). A command declares it (`joined=`), and a
batch asks for nothing else.
"""

from __future__ import annotations

from itertools import chain

MOST_BYTES = 1 << 20
"""Calls that are larger stay as they are: there is little to save, and much to copy."""


class Joined:
    """How the calls of one command are joined.

    >>> sets = Joined(b"SET", b"MSET", 3)
    >>> sets.begin(2)
    b'*5\\r\\n$4\\r\\nMSET\\r\\n'
    """

    __slots__ = ("_argc", "_head", "_others_name", "_others_word")

    def __init__(self, name: bytes, others_name: bytes, argc: int) -> None:
        """Calls of `name`, in these letters and with `argc` arguments (the name included), are one of `others_name`
        with all their arguments in a row."""
        self._argc = argc
        self._others_word = others_name
        self._others_name = b"$%d\r\n%b\r\n" % (len(others_name), others_name)
        self._head = b"*%d\r\n$%d\r\n%b\r\n" % (argc, len(name), name)
        """How a packed call begins."""

    def maybe_arguments(self, argvs: list[list[bytes]], packed: bytes) -> bytes | None:
        """The arguments of calls of one command, as they stand in the joined one; `packed` is all of the calls as RESP.
        None where they are large or cannot be joined: also if an argument looks like the beginning of a call."""
        head = self._head
        if not packed.startswith(head) or len(packed) > MOST_BYTES:
            return None
        if len(argvs) == 1:
            return packed.removeprefix(head)
        # Each call begins with the head, which cannot overlap itself. If it occurs more often, an argument holds it.
        arguments = packed.replace(head, b"")
        is_exact = len(packed) - len(arguments) == len(head) * len(argvs)
        return arguments if is_exact and set(map(len, argvs)) == {self._argc} else None

    def maybe_call(self, argvs: list[list[bytes]]) -> tuple[bytes, ...] | None:
        """The one call for several that are not packed yet; None where they cannot be joined."""
        if len(argvs) == 1 or set(map(len, argvs)) != {self._argc}:
            return None
        words = [*chain.from_iterable(argvs)]
        del words[:: self._argc]
        return (self._others_word, *words)

    def begin(self, count: int) -> bytes:
        """What stands before the arguments of `count` calls."""
        return self._head if count == 1 else b"*%d\r\n%b" % ((self._argc - 1) * count + 1, self._others_name)
