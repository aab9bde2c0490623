"""Where a copy ends that a server sends: after so many bytes, or before a mark (Redis: replication.c).

The line before it tells: `$1234`, or `$EOF:` and 40 bytes, which come once more behind the copy.
"""

from __future__ import annotations

from redraft.errors import UserError

MARK_BYTES = 40
_MARKED = b"$EOF:"


class CopyEnd:
    """Finds the end of one copy in the bytes that arrive."""

    def __init__(self, head: bytes) -> None:
        """`head` is the line before the copy. Raises UserError if it tells no end."""
        self._mark = head[len(_MARKED) :] if head.startswith(_MARKED) else b""
        if len(self._mark) != MARK_BYTES and not (head[:1] == b"$" and head[1:].isdigit()):
            raise UserError(f"redraft: no copy comes: {head.decode(errors='replace').lstrip('-')}", exit_code=4)
        self.size = 0 if self._mark else int(head[1:])
        """The bytes of the whole copy; 0 where that is not known."""
        self.taken = 0
        """How many bytes of the copy have arrived."""
        self.is_over = not self._mark and not self.size
        self.rest = b""
        """What came behind the copy, once that is over."""
        self._tail = b""
        """What may be the beginning of the mark."""

    def take(self, data: bytes) -> bytes:
        """Return the part of `data` that belongs to the copy."""
        if self._mark:
            data = self._tail + data
            at = data.find(self._mark)
            self.is_over = at >= 0
            end = at if self.is_over else max(0, len(data) - MARK_BYTES + 1)
            self._tail = data[end:]
            self.rest = data[end + MARK_BYTES :] if self.is_over else b""
        else:
            end = self.size - self.taken
            self.rest = data[end:]
            self.is_over = len(data) >= end
        self.taken += len(data[:end])
        return data[:end]
