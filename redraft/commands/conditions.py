"""The conditions with which SET and DELEX compare a key's current string or its digest."""

from __future__ import annotations

from typing import NamedTuple

from xxhash import xxh3_64, xxh3_64_hexdigest

from redraft.commands.options import options
from redraft.errors import CommandError
from redraft.values.paged.string import AnyString, PagedString

CONDITIONS = frozenset((b"ifeq", b"ifne", b"ifdeq", b"ifdne"))
_DIGEST_LENGTH = 16
_SET_ARG_COUNTS = dict.fromkeys((*CONDITIONS, b"ex", b"px", b"exat", b"pxat"), 1)


def set_options(argv: list[bytes]) -> dict[bytes, int]:
    """The last position of each option of a SET. An operand that is spelled like an option is skipped."""
    return dict(options(argv, 3, _SET_ARG_COUNTS))


def digest_of(value: AnyString) -> bytes:
    """The 64-bit XXH3 hash of a string, in lower-case hexadecimal."""
    if not isinstance(value, PagedString):
        return xxh3_64_hexdigest(value).encode()
    state = xxh3_64()
    for piece in value.pieces():
        state.update(piece)
    return state.hexdigest().encode()


class Condition(NamedTuple):
    """One of `CONDITIONS`, with the value or digest to compare with."""

    name: bytes
    operand: bytes

    def holds(self, value: AnyString | None) -> bool:
        """Test a key's value. A missing key equals nothing. Raises CommandError for a digest of the wrong length."""
        if value is None or self.name in (b"ifeq", b"ifne"):
            is_equal = value.equals(self.operand) if type(value) is PagedString else value == self.operand
        elif len(self.operand) == _DIGEST_LENGTH:
            is_equal = digest_of(value) == self.operand.lower()
        else:
            raise CommandError(f"ERR must be exactly {_DIGEST_LENGTH} hexadecimal characters")
        return is_equal == (self.name in (b"ifeq", b"ifdeq"))
