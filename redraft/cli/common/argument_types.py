"""Argparse converters that refuse values which a subcommand could not honour."""

from __future__ import annotations

import math
from argparse import ArgumentTypeError

from redraft.common.addresses import is_url


def non_negative(text: str) -> int:
    """An index or a count that fits into a signed 64-bit integer."""
    try:
        number = int(text)
    except ValueError:
        number = -1
    if not 0 <= number < 1 << 63:
        raise ArgumentTypeError(f"{text!r} is not a non-negative 64-bit integer")
    return number


def duration(text: str) -> float:
    """A positive, finite number of seconds."""
    if not 0 < (seconds := float(text)) < math.inf:
        raise ArgumentTypeError(f"{text!r} is not a positive number of seconds")
    return seconds


def local_directory(text: str) -> str:
    """A directory name. An empty one, as from an unset shell variable, would mean the current directory."""
    if not text:
        raise ArgumentTypeError("the directory name is empty")
    if is_url(text):
        raise ArgumentTypeError(f"{text!r} is a URL, not a local directory")
    return text
