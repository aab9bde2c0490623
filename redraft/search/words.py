"""Divides text into lower-case words, as RediSearch does: at ASCII punctuation, unless a backslash precedes it."""

from __future__ import annotations

import re

from redraft.search.unicode import lowered

WORD_BYTE = r"(?>[0-9A-Za-z_\x80-\xff]|\\[^\x00])"
_WORDS = re.compile(f"{WORD_BYTE}++".encode()).findall
_ESCAPE = re.compile(rb"\\(.)", re.DOTALL)
_SEPARATED = bytes(byte if _WORDS(bytes((byte,))) else 32 for byte in range(256))


def unescaped(text: bytes) -> bytes:
    """Text without the backslashes of its escapes."""
    return _ESCAPE.sub(rb"\1", text) if b"\\" in text else text


def words_of(text: bytes) -> list[bytes]:
    """The words of a text, none of which has a zero byte."""
    text = lowered(text)
    return list(map(unescaped, _WORDS(text))) if b"\\" in text else text.translate(_SEPARATED).split()


def is_within(one: str, other: str, max_edits: int) -> bool:
    """Whether the Levenshtein distance of two words is at most `max_edits`."""
    if abs(len(one) - len(other)) > max_edits:
        return False
    row = list(range(len(other) + 1))
    for number, letter in enumerate(one, 1):
        previous, row = row, [number]
        for column, each in enumerate(other):
            row.append(min(row[-1] + 1, previous[column + 1] + 1, previous[column] + (letter != each)))
        if min(row) > max_edits:
            return False
    return row[-1] <= max_edits
