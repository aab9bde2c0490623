"""The interface that every collection type implements for the keyspace and the image.

A flush writes dirty keys as of one log index while commands keep modifying values in place. A value is therefore
*frozen* before it changes: the flush takes a shallow copy (tens of milliseconds per million members) and encodes it
incrementally. `bytes` strings need no copy; a `bytearray` is copied.

Every implementation must guarantee that:

* no later write changes the result of `freeze` or `copy`. A shallow copy suffices only for immutable members; nested
  containers must be copied on write, as a stream's nodes are;
* iteration is in insertion or sorted order, never in a Python set's, so the same commands produce the same encoding on
  every replica;
* `decode(b"".join(freeze().pieces()))` equals the value;
* speculation can roll a large value back without copying its members: either `copy` shares them, or the type is
  `Trackable`.

`tests/values/test_contract.py` checks every registered type.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, ClassVar, Protocol, Self, TypeGuard

type Undo = Callable[[], object]
type Payload = bytes | memoryview
"""A record without its header. A view avoids a copy of a large one."""


class Frozen(Protocol):
    """A snapshot of a value that can be encoded incrementally."""

    def pieces(self) -> Iterator[bytes]:
        """Yield the on-disk payload in pieces that each take well under 1 ms to encode."""


class Value(Protocol):
    """A collection type."""

    type_name: ClassVar[bytes]
    """The name reported by TYPE: `list`, `hash`, `set`, `zset` or `stream`."""
    tag: ClassVar[int]
    """The type's byte in an image record (see `values.codec`); never reused."""
    counted_bytes: int
    """The size last recorded by memory accounting; 0 for a new value."""

    def __len__(self) -> int:
        """The number of members. A command that empties a collection deletes it, unless it is a stream."""

    def freeze(self) -> Frozen:
        """Snapshot the value for later encoding, in at most tens of milliseconds per million members."""

    def copy(self) -> Self:
        """Return an independent copy (COPY)."""

    @classmethod
    def decode(cls, payload: Payload) -> Self:
        """Decode a value from its payload. Raises CorruptDataError if the payload is invalid."""

    def encoding(self) -> bytes:
        """The encoding that Redis would use (OBJECT ENCODING), such as `listpack` or `hashtable`."""

    def memory_bytes(self) -> int:
        """Memory usage, as if no member were shared with another value. Only the first call may visit the members."""

    def allocations(self) -> int:
        """The number of allocations that Redis would free, which decides whether UNLINK counts as a lazy free."""

    def release(self, count: int) -> int:
        """Free about `count` members of a discarded value, at least one, and return the number freed."""

    def check(self) -> None:
        """Assert the invariants."""


class Divisible(Value, Protocol):
    """A collection type whose values can be transferred in portions."""

    def portion(self, start: int, end: int) -> Divisible:
        """A new plain value with the members at positions [`start`, `end`). Positions run up to `len` (a stream's
        `positions`), and survive encoding and decoding."""

    def join(self, other: Any) -> None:
        """Append the next portion, whose members must all be new."""


class Trackable(Value, Protocol):
    """A collection type with a subclass in `values.change_tracking`, or with the class attribute `tracks_itself`.

    With that attribute, the function that `begin_tracking` returns must undo all changes.
    """

    def begin_tracking(self) -> Undo:
        """Save the state for which the subclass records no undo actions, and return a function that restores it."""


type StringValue = bytes | bytearray
type AnyValue = bytes | bytearray | Value


def is_divisible(value: object) -> TypeGuard[Divisible]:
    """Whether a value implements `Divisible`. A full runtime protocol check would take 50 µs."""
    return hasattr(value, "portion")
