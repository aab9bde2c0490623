"""Framing of peer traffic: a 4-byte little-endian length, then the payload (see `outbox` and `keepalive`)."""

from __future__ import annotations

import struct
from collections.abc import Callable

from redraft.errors import RedraftError

_LENGTH = struct.Struct("<I")


class FrameError(RedraftError):
    """A peer sent an invalid frame."""


frame_header: Callable[[int], bytes] = _LENGTH.pack
"""The length prefix for a frame of some size."""


def framed(frame: bytes) -> bytes:
    """Prepend the length prefix to a frame."""
    return frame_header(len(frame)) + frame


class FrameDecoder[T]:
    """Splits a byte stream into frames."""

    def __init__(self, max_bytes: int, decode: Callable[[memoryview], T]) -> None:
        """`decode` must not retain its argument, and raises FrameError for invalid input."""
        self._max_bytes = max_bytes
        self._decode = decode
        self.partial_frame = bytearray()

    def feed(self, data: bytes) -> list[T]:
        """Take received bytes, and return the frames that are now complete. Raises FrameError."""
        buffer = self.partial_frame
        size = len(data) - _LENGTH.size
        if not buffer and 0 <= size <= self._max_bytes and data.startswith(_LENGTH.pack(size)):
            return [self._decode(memoryview(data)[_LENGTH.size :])]  # common case: exactly one frame
        buffer += data
        frames: list[T] = []
        start = 0
        while len(buffer) - start >= _LENGTH.size:
            (size,) = _LENGTH.unpack_from(buffer, start)
            if size > self._max_bytes:
                raise FrameError(f"frame of {size} bytes exceeds the size limit")
            end = start + _LENGTH.size + size
            if len(buffer) < end:
                break
            with memoryview(buffer) as whole, whole[start + _LENGTH.size : end] as frame:
                frames.append(self._decode(frame))
            start = end
        if start:
            del buffer[:start]
        return frames
