"""Finds the name that a user has probably mistyped."""

from __future__ import annotations

import difflib
from collections.abc import Iterable


def nearest(word: str, names: Iterable[str], min_similarity: float = 0.6) -> str:
    """The name that most resembles `word`; empty if none is close. Equal words have a similarity of 1, whatever their
    case and leading dashes.

    >>> nearest("-Jsno", ["--join", "--json"]), nearest("--x", ["--json"])
    ('--json', '')
    """
    by_spelling = {name.lstrip("-").lower(): name for name in names}
    close = difflib.get_close_matches(word.lstrip("-").lower(), by_spelling, 1, min_similarity)
    return by_spelling[close[0]] if close else ""


def did_you_mean(name: str) -> str:
    """The suffix of an error message that suggests `name`; empty if `name` is."""
    return f" (did you mean '{name}'?)" if name else ""
