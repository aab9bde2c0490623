"""LZF decompression. Redis compresses strings over 20 bytes but accepts plain ones, so no compressor is needed.

A control byte below 32 starts a literal run of that many bytes plus one. Any other starts a back-reference: its high
three bits are the length minus two (7 means that another length byte follows), and its low five bits with the next byte
are the distance minus one. A back-reference may overlap its own output.
"""

from __future__ import annotations

from redraft.rdb.errors import PayloadError

MAX_EXPANSION = 88
"""Maximum expansion ratio: three bytes decompress to at most 264."""


def decompress(packed: bytes, size: int) -> bytes:
    """Decompress to exactly `size` bytes. Raises PayloadError."""
    if not 0 < size <= MAX_EXPANSION * len(packed):
        raise PayloadError("invalid uncompressed size for an LZF string")
    out = bytearray()
    at, end = 0, len(packed)
    try:
        while at < end:
            control = packed[at]
            at += 1
            if control < 32:
                out += packed[at : at + control + 1]
                at += control + 1
                continue
            count = control >> 5
            if count == 7:
                count += packed[at]
                at += 1
            count += 2
            back = ((control & 31) << 8 | packed[at]) + 1
            at += 1
            start = len(out) - back
            if start < 0:
                raise PayloadError("LZF back-reference points before the start of the string")
            if back >= count:
                out += out[start : start + count]
            else:
                out += (bytes(out[start:]) * (count // back + 1))[:count]
            if len(out) > size:
                break
    except IndexError:
        raise PayloadError("truncated LZF instruction") from None
    if at != end or len(out) != size:
        raise PayloadError("LZF string does not match its declared size")
    return bytes(out)
