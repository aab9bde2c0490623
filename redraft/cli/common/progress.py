"""A progress line that is overwritten in place on a terminal, and optionally printed periodically elsewhere."""

from __future__ import annotations

import shutil
import sys
import time

BAR = 20
PIPED_SECONDS = 10.0
"""The interval between progress lines if standard error is not a terminal."""


def bar(percent: int) -> str:
    """Draw a progress bar.

    >>> bar(50)
    '[##########..........]'
    """
    full = percent * BAR // 100
    return f"[{'#' * full}{'.' * (BAR - full)}]"


def unfinished(part: float) -> str:
    """Draw the progress of work that has not ended, although all its input may have been read.

    >>> unfinished(0.996), unfinished(1)[-4:]
    ('[###################.] 99 %', '99 %')
    """
    percent = min(99, int(100 * part))
    return f"{bar(percent)} {percent} %"


class ProgressLine:
    """A progress line on standard error."""

    def __init__(self, *, prints_when_piped: bool = False) -> None:
        """Progress is shown only on a terminal, unless `prints_when_piped` is set."""
        self._last_message = ""
        self._is_shown = False
        self._is_terminal = sys.stderr.isatty()
        self._prints_when_piped = prints_when_piped
        self._printed_at = time.monotonic()

    def show(self, text: str) -> None:
        """Replace the text of the progress line."""
        if self._is_terminal and text:
            columns = shutil.get_terminal_size().columns
            print(f"\r\x1b[K{text[: columns - 1]}", end="", file=sys.stderr, flush=True)
            self._is_shown = True
        elif self._prints_when_piped and text and time.monotonic() - self._printed_at >= PIPED_SECONDS:
            self._printed_at = time.monotonic()
            print(text, file=sys.stderr, flush=True)

    def say(self, sentence: str) -> None:
        """Print a message on its own line, unless it repeats the previous one."""
        if sentence == self._last_message:
            return
        self._last_message = sentence
        self.clear()
        print(sentence, file=sys.stderr, flush=True)

    def clear(self) -> None:
        """Erase the progress line."""
        if self._is_shown:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
            self._is_shown = False
