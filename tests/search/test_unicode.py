"""Case and letters follow one Unicode version on every Python."""

import unicodedata
from random import Random

import pytest

from redraft.search.unicode import is_letters, lowered, uppered
from support.search import Caller, search_fleet

GARAY_CAPITAL, GARAY_SMALL = "\U00010d50", "\U00010d70"
"""New in Unicode 16, which Python has from 3.14."""


@pytest.mark.parametrize(
    ("text", "lower", "upper"),
    [
        ("Straße É", "straße é", "STRASSE É"), ("ΟΔΌΣ Σ ΑΣ.Α", "οδός σ ασ.α", "ΟΔΌΣ Σ ΑΣ.Α"), ("İ", "i\u0307", "İ"),
        (GARAY_CAPITAL + GARAY_SMALL, 2 * GARAY_SMALL, 2 * GARAY_CAPITAL), ("\u0264", "\u0264", "\ua7cb"),
        ("\ua7ce", "\ua7ce", "\ua7ce"),  # a capital from Unicode 17 on
    ],
)  # fmt: skip
def test_case_follows_unicode_16(text, lower, upper):
    assert (lowered(text.encode()), uppered(text.encode())) == (lower.encode(), upper.encode())


def test_letters_follow_unicode_16():
    words = ["ab", "añ", "\U00011f04", GARAY_SMALL, "", "a1", "é1", "\ua7ce"]
    assert [is_letters(each.encode()) for each in words] == [True] * 4 + [False] * 4


def test_invalid_bytes_stay_as_they_are():
    assert (lowered(b"A\xff\xc3\x89"), uppered(b"a\xc3"), is_letters(b"a\xff")) == (b"a\xff\xc3\xa9", b"A\xc3", False)


def test_old_characters_convert_as_in_python():
    old = [each for each in map(chr, range(0x2000)) if unicodedata.ucd_3_2_0.category(each) != "Cn"]
    old = [each for each in old if each not in "\u019b\u0264\u0295"]  # Unicode 16 and 17 changed them
    random = Random(1)
    for text in old + ["".join(random.choices([*"ΣΣa'. \u0301", random.choice(old)], k=6)) for _ in range(3000)]:
        expected = text.lower().encode(), text.upper().encode(), text.isalpha()
        assert (lowered(text.encode()), uppered(text.encode()), is_letters(text.encode())) == expected, ascii(text)


def test_an_index_folds_the_case_of_new_letters():
    call = Caller(search_fleet("one node"))
    call("FT.CREATE shop SCHEMA name TEXT tags TAG", ("HSET", "k1", "name", GARAY_CAPITAL, "tags", GARAY_CAPITAL))
    assert [call.ids(each) for each in (GARAY_SMALL, f"@tags:{{{GARAY_SMALL}}}")] == ["1", "1"]
