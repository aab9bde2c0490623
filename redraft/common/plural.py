"""Counts with a noun in the matching grammatical number."""

from __future__ import annotations


def counted(count: int, singular: str, plural: str = "", *, grouped: bool = True) -> str:
    """Format a count and its noun. The plural defaults to adding "s"; `grouped` separates thousands with commas."""
    noun = singular if count == 1 else plural or f"{singular}s"
    return f"{count:,} {noun}" if grouped else f"{count} {noun}"
