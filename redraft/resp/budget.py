"""Limits on the memory that replies take.

A reply value mostly refers to stored strings, so it is cheap until it is encoded. It is measured in between, and
replaced by an error if it does not fit. Replies are not replicated state, so the limit may differ between replicas.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import chain
from typing import Any

from redraft.error_codes import REPLY_TOO_LARGE
from redraft.errors import CommandError
from redraft.resp.reply import ByProtocol, Encoded, Map, Pairs, Status, Verbatim

UNLIMITED = 1 << 62
ELEMENT_BYTES = 16
"""Charged for each element of an array: its reference and its framing."""
UNMETERED_BYTES = 1 << 20
"""The replies of a tick are charged to their clients only beyond this size, which keeps ordinary ticks fast."""
SMALL_REPLY_BYTES = 256
"""A reply up to this size is proportional to its request and is never refused."""
GUARANTEED_BYTES = 64 << 10
"""Pending reply bytes allowed per client even when the node's budget is exhausted."""

TOO_LARGE = REPLY_TOO_LARGE
TOO_LARGE_AFTER_WRITE = "ERR the command was executed, but its reply does not fit in this node's memory"

_ARRAYS = (list, tuple)
_TEXTS = (Status, Verbatim, CommandError)
_FEW_ELEMENTS = 32
"""Up to this length, a plain loop measures an array about as fast as `sum` does."""


def reply_bytes(reply: Any, *, is_regular: bool = True) -> int:
    """Estimate the encoded size of a reply.

    `is_regular` promises that a long array which begins and ends with a string holds no arrays. Only scripts can
    build replies that break this with large arrays.

    >>> reply_bytes([b"abc", None, [b"de"]]) - 4 * ELEMENT_BYTES
    5
    """
    if type(reply) is bytes:
        return len(reply)
    if type(reply) is float:
        return 0
    if isinstance(reply, _ARRAYS):
        if type(reply) is Pairs or type(reply) is Map:
            return 2 * ELEMENT_BYTES * len(reply) + _content_bytes(chain.from_iterable(reply), is_regular)
        size = ELEMENT_BYTES * len(reply)
        if is_regular and len(reply) > _FEW_ELEMENTS and type(reply[0]) is type(reply[-1]) is bytes:
            try:
                return size + sum(map(len, reply))
            except TypeError:
                pass  # it also holds nulls or numbers
        return size + _content_bytes(reply, is_regular)
    if isinstance(reply, _TEXTS):
        return len(reply.text)
    if type(reply) is ByProtocol:
        return reply_bytes(reply.resp2, is_regular=False)
    return len(reply.resp2) if type(reply) is Encoded else 0


def _content_bytes(elements: Iterable[Any], is_regular: bool) -> int:
    size = 0
    for element in elements:
        if element is None:
            continue
        kind = type(element)
        if kind is bytes:
            size += len(element)
        elif kind is list and len(element) <= _FEW_ELEMENTS:
            size += ELEMENT_BYTES * len(element) + _content_bytes(element, is_regular)
        elif kind is not float and kind is not int:
            size += reply_bytes(element, is_regular=is_regular)
    return size


class ReplyBudget:
    """The memory for the replies of one tick, shared by all shards of a node.

    Callers subtract each reply from `unmetered_bytes`, and must `charge` it once that is negative.
    """

    __slots__ = ("_charged", "_held", "_limit", "_limit_bytes", "_owed", "_total_bytes", "unmetered_bytes")

    def __init__(
        self,
        limit: Callable[[], int] = lambda: UNLIMITED,
        owed: Callable[[object], int] = lambda _: 0,
        held: Callable[[], int] = lambda: 0,
    ) -> None:
        """`limit` returns the per-client limit on pending reply bytes, and `owed` a client's current pending bytes.
        `held` returns the size of all replies buffered until the rest of their request completes."""
        self._held = held
        self._limit = limit
        self._owed = owed
        self._charged: dict[object, int] = {}
        self.reset()

    def reset(self) -> None:
        """Reset the budget at the start of a tick."""
        self.unmetered_bytes = UNMETERED_BYTES
        self._total_bytes = self._limit_bytes = 0
        self._charged.clear()

    def limit_bytes(self) -> int:
        """Return this tick's per-client limit on pending reply bytes."""
        self._limit_bytes = self._limit_bytes or self._limit()
        return self._limit_bytes

    def exceeds_limit(self, size: int) -> bool:
        """Whether a reply is too large even by itself."""
        return size > UNMETERED_BYTES and size > self.limit_bytes()

    def admits(self, owner: object, size: int) -> bool:
        """Account for a reply. Returns whether it may be sent."""
        self.unmetered_bytes -= size
        return self.unmetered_bytes >= 0 or self.charge(owner, size)

    def charge(self, owner: object, size: int) -> bool:
        """Charge a reply to its client if it fits. The total for all clients is 1.5 times the per-client limit."""
        limit = self.limit_bytes()
        if size <= SMALL_REPLY_BYTES or limit == UNLIMITED:
            return True
        if owner not in self._charged:
            if not self._charged:
                self._total_bytes = self._held()
            self._charged[owner] = self._owed(owner)
        charged = self._charged[owner] + size
        if charged > limit or (charged > GUARANTEED_BYTES and self._total_bytes + size > limit + limit // 2):
            return False
        self._charged[owner] = charged
        self._total_bytes += size
        return True


class ReplyBuilder:
    """Collects an array whose elements are allocated one by one, and stops keeping them at the limit."""

    __slots__ = ("_budget", "_elements", "_is_measured", "_size")

    def __init__(self, budget: ReplyBudget, *, is_measured: bool = True) -> None:
        """An array of one element need not be measured here, since every finished reply is."""
        self._is_measured = is_measured
        self._budget = budget
        self._elements: list[Any] | None = []
        self._size = 0

    def __bool__(self) -> bool:
        """Whether anything was appended, even if it was not kept."""
        return self._elements != []

    def append(self, element: Any) -> bool:
        """Add an element; returns whether the reply still fits. Never raises: a write must run to its end on every
        replica, whatever the local limit."""
        if self._elements is not None:
            self._elements.append(element)
            self._size += ELEMENT_BYTES + reply_bytes(element) if self._is_measured else 0
            if self._budget.exceeds_limit(self._size):
                self._elements = None
        return self._elements is not None

    def finish(self, refusal: str) -> list[Any]:
        """Return the elements. Raises CommandError with `refusal` if they did not fit."""
        if self._elements is None:
            raise CommandError(refusal)
        return self._elements


def collect(budget: ReplyBudget, elements: Iterable[Any]) -> list[Any]:
    """Build the array reply of a read. Raises CommandError as soon as it is too large."""
    builder = ReplyBuilder(budget)
    all(map(builder.append, elements))
    return builder.finish(TOO_LARGE)
