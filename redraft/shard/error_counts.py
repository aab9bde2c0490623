"""How often errors were answered, by their code: the first word of their text, as in `INFO errorstats`."""

from __future__ import annotations

from itertools import repeat

CODE_CHARS = 33
"""The longest first word that is a code, and the space behind it (Redis: afterErrorReply)."""
MOST_CODES = 128
"""Scripts may answer errors with any first word; beyond so many, new ones are counted as ERR."""
NO_CODE = "ERR"


class ErrorCounts(dict[str, int]):
    """The errors of each code."""

    def count(self, text: str, times: int = 1) -> None:
        """An error with this text was answered, so many times."""
        code, space, _ = text[:CODE_CHARS].partition(" ")
        if space and code in self:
            self[code] += times
            return
        if not space or not code.isprintable() or len(self) >= MOST_CODES:
            code = NO_CODE
        self[code] = self.get(code, 0) + times

    def count_all(self, texts: list[str]) -> None:
        """Errors with these texts were answered. Most often all have the same code."""
        head = texts[0][: texts[0].find(" ") + 1]
        if head and all(map(str.startswith, texts, repeat(head))):
            self.count(head, len(texts))
        else:
            for text in texts:
                self.count(text)
