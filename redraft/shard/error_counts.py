"""Error reply counts by error code (the first word), as in `INFO errorstats`."""

from __future__ import annotations

from itertools import repeat

CODE_CHARS = 33
"""Maximum length of an error code plus the following space (Redis: afterErrorReply)."""
MAX_CODES = 128
"""Maximum distinct codes, since scripts can invent them. Further codes are counted as ERR."""
NO_CODE = "ERR"
_INFO_SYNTAX = str.maketrans("#:", "__")
"""Replaces the characters that would break a line of INFO (Redis: getSafeInfoString)."""


class ErrorCounts(dict[str, int]):
    """Maps each error code to its count."""

    def count(self, text: str, times: int = 1) -> None:
        """Count `times` error replies with this text."""
        code, space, _ = text[:CODE_CHARS].partition(" ")
        if space and code in self:
            self[code] += times
            return
        code = code.translate(_INFO_SYNTAX)
        if not space or not code.isprintable() or (len(self) >= MAX_CODES and code not in self):
            code = NO_CODE
        self[code] = self.get(code, 0) + times

    def count_all(self, texts: list[str]) -> None:
        """Count several error replies. Fastest when they share a code, as is usual."""
        head = texts[0][: texts[0].find(" ") + 1]
        if head and all(map(str.startswith, texts, repeat(head))):
            self.count(head, len(texts))
        else:
            for text in texts:
                self.count(text)
