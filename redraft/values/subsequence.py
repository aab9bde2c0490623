"""Bit-parallel longest common subsequence (Crochemore et al., 2001; Hyyrö, 2004).

Each row of the dynamic programming table increases by at most 1 per column, so it can be stored as a bit vector in
which a 0 marks an increase. The value in column j is the number of zeros below bit j. Each row follows from the
previous one with one big-integer addition, which runs in C. All rows are kept for backtracking.

Backtracking breaks ties like Redis (t_string.c, lcsCommand), so both return the same subsequence.
"""

from __future__ import annotations

from typing import NamedTuple


class Match(NamedTuple):
    """A common substring, as its first and last position in each string."""

    first: tuple[int, int]
    second: tuple[int, int]

    @property
    def size(self) -> int:
        """The length of the match."""
        return self.first[1] - self.first[0] + 1


def _match_mask(backwards: bytes, byte: int) -> int:
    """A bit mask of the positions of `byte` in a string, which is passed reversed."""
    return int(backwards.translate(b"0" * byte + b"1" + b"0" * (255 - byte)), 2)


class LcsTable:
    """The LCS dynamic programming table of two strings."""

    def __init__(self, first: bytes, second: bytes) -> None:
        self._first = first
        self._second = second
        columns = (1 << len(second)) - 1
        backwards = second[::-1]
        masks = {byte: _match_mask(backwards, byte) for byte in set(first) if byte in second}
        row = columns
        self._rows = [row]
        for byte in first:
            mask = masks.get(byte, 0)
            row = (row + (row & mask) | row & ~mask) & columns
            self._rows.append(row)

    def length(self) -> int:
        """The length of the longest common subsequence."""
        return len(self._second) - self._rows[-1].bit_count()

    def walk(self) -> tuple[bytes, list[Match]]:
        """Backtrack to get the subsequence and its matching ranges, last range first."""
        first, second = self._first, self._second
        found = bytearray()
        matches: list[Match] = []
        run: list[int] | None = None  # positions: begin and end in the first, begin and end in the second
        row, column = len(first), len(second)
        bits, bits_row = b"", 0  # the row as bytes, because testing a bit of a big integer is O(n)
        while row and column:
            ended = False
            if first[row - 1] == second[column - 1]:
                row -= 1
                column -= 1
                found.append(first[row])
                if run is None:
                    run = [row, row, column, column]
                elif run[0] == row + 1 and run[2] == column + 1:
                    run[0], run[2] = row, column
                else:
                    ended = True
                ended = ended or run[0] == 0 or run[2] == 0
            else:
                if bits_row != row:
                    bits, bits_row = self._rows[row].to_bytes((len(second) + 7) >> 3, "little"), row
                # Redis moves up only if the cell above exceeds the cell to the left, so where the row increases.
                if bits[column - 1 >> 3] >> (column - 1 & 7) & 1:
                    column -= 1
                else:
                    row -= 1
                ended = run is not None
            if ended and run is not None:
                matches.append(Match((run[0], run[1]), (run[2], run[3])))
                run = None
        found.reverse()
        return bytes(found), matches
