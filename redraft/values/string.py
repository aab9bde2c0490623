"""The two representations of strings.

A string is `bytes` when set, and becomes a `bytearray` once APPEND, SETRANGE or a bit command modifies it in place, so
that appending to a large string does not copy it. This mirrors Redis's conversion from `int` or `embstr` to `raw`,
which OBJECT ENCODING reports.
"""

from __future__ import annotations

from redraft.common.integers import parse_int64
from redraft.values.value import StringValue

EMBSTR_MAX_BYTES = 44
"""Redis stores a string up to this length in one allocation with its object (object.c)."""


def encoding(value: StringValue) -> bytes:
    """A string's encoding, as reported by OBJECT ENCODING."""
    if isinstance(value, bytearray):
        return b"raw"
    if len(value) <= 20 and parse_int64(value) is not None:
        return b"int"
    return b"embstr" if len(value) <= EMBSTR_MAX_BYTES else b"raw"
