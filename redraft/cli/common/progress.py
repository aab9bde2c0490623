"""A progress line that is overwritten in place on a terminal. Elsewhere a line can be printed now and then."""

from __future__ import annotations

import shutil
import sys
import time

BAR = 20
PIPED_SECONDS = 10.0
"""Between two lines that go to a file or another program."""


def bar(percent: int) -> str:
    """A bar.

    >>> bar(50)
    '[##########..........]'
    """
    full = percent * BAR // 100
    return f"[{'#' * full}{'.' * (BAR - full)}]"


class ProgressLine:
    """The line, on standard error."""

    def __init__(self, *, tells_when_piped: bool = False) -> None:
        """Where there is no terminal nothing is shown, unless `tells_when_piped`."""
        self._said = ""
        self._is_shown = False
        self._is_terminal = sys.stderr.isatty()
        self._tells = tells_when_piped
        self._told_at = time.monotonic()

    def show(self, text: str) -> None:
        """Show this in the place of what was shown before."""
        if self._is_terminal and text:
            columns = shutil.get_terminal_size().columns
            print(f"\r\x1b[K{text[: columns - 1]}", end="", file=sys.stderr, flush=True)
            self._is_shown = True
        elif self._tells and text and time.monotonic() - self._told_at >= PIPED_SECONDS:
            self._told_at = time.monotonic()
            print(text, file=sys.stderr, flush=True)

    def say(self, sentence: str) -> None:
        """Print a sentence on a line of its own, unless it repeats the last one."""
        if sentence == self._said:
            return
        self._said = sentence
        self.clear()
        print(sentence, file=sys.stderr, flush=True)

    def clear(self) -> None:
        """Erase the progress line."""
        if self._is_shown:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
            self._is_shown = False
