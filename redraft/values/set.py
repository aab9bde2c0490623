"""The set type, a thin layer over `Members`.

Redis 7.0 uses an intset for a small set of integers, and a hash table once it outgrows that. Here the encoding is only
a flag, read by OBJECT ENCODING, DUMP and SSCAN. An intset is sorted for replies but not in storage, because a logged
SPOP selects members by their stored position.
"""

from __future__ import annotations

from typing import ClassVar, Self

from redraft.common.integers import parse_int64
from redraft.errors import CorruptDataError
from redraft.values import codec, slices
from redraft.values.members import Members
from redraft.values.thresholds import DEFAULT, Thresholds
from redraft.values.value import Frozen, Payload


@codec.register
class Set(Members):
    """Distinct members.

    >>> primes = Set([b"2", b"3"])
    >>> primes.add(b"3", DEFAULT), primes.add(b"5", DEFAULT)
    (False, True)
    """

    __slots__ = ()

    type_name: ClassVar[bytes] = b"set"
    tag: ClassVar[int] = codec.TAG_SET

    def __init__(self, members: list[bytes] | None = None, limits: Thresholds = DEFAULT) -> None:
        """Takes ownership of `members`, which must be distinct."""
        super().__init__(members)
        self.compact = not members or fits_intset(members, limits)

    def add(self, member: bytes, limits: Thresholds) -> bool:
        """Add a member and return whether it is new."""
        if self.position(member) >= 0:
            return False
        self.append(member)
        if self.compact and (len(self.members) > limits.set_max_intset_entries or parse_int64(member) is None):
            self.compact = False
        return True

    def add_all(self, members: list[bytes], limits: Thresholds) -> None:
        """Batch version of `add`."""
        for member in members:
            self.add(member, limits)

    def pop(self, position: int) -> bytes:
        """Remove the member at a position."""
        member = self.members[position]
        self.discard(member)
        return member

    def pop_all(self, positions: list[int]) -> list[bytes]:
        """Batch version of `pop`. Each position counts among the members that then remain."""
        return list(map(self.pop, positions))

    def in_reply_order(self, members: list[bytes]) -> list[bytes]:
        """Order some of this set's members as Redis does: ascending for an intset, otherwise as given."""
        return sorted(members, key=int) if self.compact else members

    def encode_as_built_of(self, members: list[bytes], limits: Thresholds) -> None:
        """Take the encoding of a set that was built by adding these members one by one."""
        self.compact = fits_intset(members, limits)

    def freeze(self) -> Frozen:
        """Snapshot the set for later encoding. A million members take about 4 ms."""
        return slices.FrozenRows(self.members.copy())

    def copy(self) -> Self:
        """Return an independent copy."""
        clone = type(self)()
        self._copy_into(clone)
        clone.compact = self.compact
        return clone

    def portion(self, start: int, end: int) -> Set:
        """A set of the members from position `start` up to but not including `end`, with its encoding."""
        found = Set(self.members[start:end])
        found.compact = self.compact
        return found

    def join(self, other: Set) -> None:
        """Append the next portion, whose members must all be new."""
        self.extend(other.members)
        self.compact = self.compact and other.compact

    def maybe_items(self, max_bytes: int) -> list[bytes] | None:
        """The items of the record (`values.slices`), or None if their strings exceed `max_bytes`. Read-only."""
        return self.members if sum(map(len, self.members)) <= max_bytes else None

    @classmethod
    def from_items(cls, items: list[bytes], compact: bool = True) -> Self:
        """Build a set from the items of its record, taking ownership of them."""
        value = cls.__new__(cls)
        Members.__init__(value, items, compact)
        return value

    def _validate(self) -> None:
        """Check the result of `from_items`. Raises CorruptDataError."""
        if not self.are_distinct():
            raise CorruptDataError("a set has a duplicate member")

    @classmethod
    def decode(cls, payload: Payload) -> Self:
        """Decode a set from its payload. Raises CorruptDataError."""
        read = cls.from_items(slices.decode_items(payload, slices.decode_strings))
        read._validate()
        return read

    def encoding(self) -> bytes:
        """`intset` or `hashtable`."""
        return b"intset" if self.compact else b"hashtable"


def sorted_if_intset(members: list[bytes], limits: Thresholds) -> list[bytes]:
    """The members in ascending order if a new set of them would be an intset, otherwise as given."""
    return sorted(members, key=int) if fits_intset(members, limits) else members


def fits_intset(members: list[bytes], limits: Thresholds) -> bool:
    """Whether Redis would hold these members as an intset if they were added one by one."""
    return len(members) <= limits.set_max_intset_entries and not any(parse_int64(member) is None for member in members)
