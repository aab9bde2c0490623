"""An approximate map from key hashes to last access times, at one byte per cell.

An access overwrites its hash's cell with the code of the current *epoch*, a period of one second. There are only 256
codes, so each new epoch merges an old one into its successor, and precision falls in proportion to age. A merged code
is replaced in one slice of the cells per epoch, and is reused after a full pass.

Invariant: collisions and merges only make a time later, so an idle time is never overstated by more than one epoch.
"""

from __future__ import annotations

from collections import deque

EPOCH_MS = 1000
CODES = 256
SLICES = 32
"""The number of epochs in one pass over the cells."""
MIN_CELLS = 16_384
MIN_CELLS_PER_KEY = 4


class AccessSketch:
    """The cells and their epochs. The caller records an access by storing `code` at `cells[hash % len(cells)]`."""

    def __init__(self, since_ms: int) -> None:
        """`since_ms` is the time of hashes that have no recorded access."""
        self.cells = bytearray(MIN_CELLS)
        """The length is a power of two."""
        self.code = 0
        self._start_ms = [since_ms] * CODES
        self._live = [0]
        """The codes of unmerged epochs, oldest first."""
        self._free = deque(range(1, CODES))
        self._merged_into = bytearray(range(CODES))
        self._slice = 0

    @property
    def epoch_start_ms(self) -> int:
        """When the current epoch began."""
        return self._start_ms[self.code]

    def time_ms(self, key_hash: int) -> int:
        """The start of the epoch in which a hash was last accessed, or of a later one."""
        return self._start_ms[self._merged_into[self.cells[key_hash % len(self.cells)]]]

    def reserve(self, keys: int) -> None:
        """Grow to suit a number of keys. Every hash keeps its time."""
        while len(self.cells) < keys * MIN_CELLS_PER_KEY:
            self.cells *= 2

    def begin_epoch(self, now_ms: int) -> None:
        """Switch to a new `code`. `now_ms` must not precede the current epoch."""
        code = self.code = self._free.popleft()
        self._start_ms[code], self._merged_into[code] = now_ms, code
        self._live.append(code)
        if len(self._free) < SLICES:
            self._merge_one(now_ms)
            self._rewrite_slice()

    def _merge_one(self, now_ms: int) -> None:
        """Merge the epoch whose removal causes the smallest relative error."""
        starts = [self._start_ms[code] for code in self._live]
        neighbors = zip(starts, starts[2:], strict=False)
        errors = [(later - earlier) / (now_ms - later + 1) for earlier, later in neighbors]
        position = errors.index(min(errors)) + 1
        code = self._live.pop(position)
        self._merged_into = self._merged_into.replace(bytes([code]), bytes([self._live[position]]))
        self._free.append(code)

    def _rewrite_slice(self) -> None:
        """Replace the merged codes in the next slice, which has one part in every `MIN_CELLS` cells so that growth does
        not change the slice of a hash."""
        cells, width = self.cells, MIN_CELLS // SLICES
        self._slice = (self._slice + 1) % SLICES
        for start in range(self._slice * width, len(cells), MIN_CELLS):
            cells[start : start + width] = cells[start : start + width].translate(self._merged_into)
