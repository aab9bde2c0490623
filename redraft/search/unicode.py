"""Case and letters by Unicode 16.0, from the tables in `unicode.json`.

The methods of `str` follow the Unicode version of the interpreter, so replicas would index the same text differently.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path

import msgspec

_SIGMA, _FINAL_SIGMA = "\N{GREEK CAPITAL LETTER SIGMA}", "\N{GREEK SMALL LETTER FINAL SIGMA}"

Ranges = list[tuple[int, int]]


class _Tables(msgspec.Struct, frozen=True):
    lower: dict[str, str]
    """Without ASCII, as is `upper`."""
    upper: dict[str, str]
    letters: Ranges
    cased: Ranges
    ignorable: Ranges
    """Characters, such as accents, that do not end a word for the purpose of case."""


@cache
def _tables() -> _Tables:
    return msgspec.json.decode(Path(__file__).with_suffix(".json").read_bytes(), type=_Tables)


def _class_of(ranges: Ranges) -> str:
    return "[" + "".join([f"\\U{first:08x}-\\U{last:08x}" for first, last in ranges]) + "]"


@cache
def _converter(*, to_upper: bool) -> Callable[[str], str]:
    table = _tables().upper if to_upper else _tables().lower
    # A pattern tests the characters beyond 16 bits one by one, so it takes them all.
    candidates = _class_of([*[(each, each) for each in map(ord, table) if each <= 0xFFFF], (0x10000, 0x10FFFF)])
    return partial(re.compile(candidates).sub, lambda found: table.get(found[0], found[0]))


@cache
def _final_sigmas() -> re.Pattern[str]:
    cased, ignorable = _class_of(_tables().cased), _class_of(_tables().ignorable)
    return re.compile(f"({cased}{ignorable}*){_SIGMA}(?!{ignorable}*{cased})")


@cache
def _letters() -> re.Pattern[str]:
    return re.compile(_class_of(_tables().letters) + "+")


def characters(text: bytes) -> str:
    """Decode text without losing invalid bytes."""
    return text.decode(errors="surrogateescape")


def lowered(text: bytes) -> bytes:
    """UTF-8 text in lower case. Other bytes stay as they are."""
    if text.isascii():
        return text.lower()
    if _SIGMA in (letters := characters(text.lower())):
        letters = _final_sigmas().sub(rf"\1{_FINAL_SIGMA}", letters)
    return _converter(to_upper=False)(letters).encode(errors="surrogateescape")


def uppered(text: bytes) -> bytes:
    """Like `lowered`, in upper case."""
    if text.isascii():
        return text.upper()
    return _converter(to_upper=True)(characters(text.upper())).encode(errors="surrogateescape")


def is_letters(word: bytes) -> bool:
    """Whether a word is UTF-8, not empty, and has only letters."""
    return word.isalpha() if word.isascii() else _letters().fullmatch(characters(word)) is not None
