"""Removes the passwords of a command line from error messages that quote it."""

from __future__ import annotations

import re
from collections.abc import Sequence

from redraft.common.addresses import REDACTED, redact
from redraft.common.spelling import nearest

_SECRET_FLAG = re.compile(r"--?[\w-]*(pas+(wo?r?d)?|pwd|auth|secret)", re.IGNORECASE)
"""Also matches misspelled and unsupported flags, since those are the ones that a usage error quotes."""
_SECRET_WORDS = ("password", "requirepass", "secret")
"""A flag whose last part resembles one of these is taken for a password flag too."""


def redact_arguments(message: str, words: Sequence[str]) -> str:
    """The message without the URL credentials and the values of password flags found in `words`."""
    for previous, word in zip(["", *words], words, strict=False):
        flag, equals, _ = word.partition("=")
        if word and _is_secret_flag(previous):
            # Only where it is quoted as an argument: the password may also be an ordinary word of the message.
            message = message.replace(f"{previous} {word}", f"{previous} {REDACTED}")
            message = message.replace(repr(word), repr(REDACTED))
        elif equals and _is_secret_flag(flag):
            message = message.replace(word, f"{flag}={REDACTED}")
        elif ":" in word:
            value = word.partition("=")[2] if equals and word.startswith("--") else word
            if redact(value) != value:
                for quoted in (value, repr(value)[1:-1], re.sub("/+", "/", value).rstrip("/")):  # The last: as a path.
                    message = message.replace(quoted, redact(value))
    return message


def _is_secret_flag(word: str) -> bool:
    is_similar = word.startswith("-") and nearest(word.rpartition("-")[2], _SECRET_WORDS, min_similarity=0.75)
    return bool(_SECRET_FLAG.fullmatch(word) or is_similar)
