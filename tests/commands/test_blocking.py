"""The remaining timeout of a retried blocking command."""

from __future__ import annotations

import pytest

from redraft.commands.blocking_pops import with_remaining_timeout


@pytest.mark.parametrize(
    ("line", "passed_ms", "again"),
    [
        ("BLPOP k 0", 5000, "BLPOP k 0"),
        ("BLPOP k l 3", 1250, "BLPOP k l 1.750"),
        ("BLMOVE k l LEFT RIGHT 2.5", 500, "BLMOVE k l LEFT RIGHT 2.000"),
        ("BLMOVEM k l LEFT RIGHT 2 EXACTLY 3 OBO", 500, "BLMOVEM k l LEFT RIGHT 1.500 EXACTLY 3 OBO"),
        ("XREAD MAXCOUNT 9 BLOCK 30 STREAMS s 1-1", 10, "XREAD MAXCOUNT 9 BLOCK 20 STREAMS s 1-1"),
        ("BZPOPMIN k 1", 1500, "BZPOPMIN k 0.001"),
        ("bzmpop 10 1 k MIN", 9000, "bzmpop 1.000 1 k MIN"),
        ("BLMPOP 10 2 0 5 LEFT COUNT 3", 0, "BLMPOP 10.000 2 0 5 LEFT COUNT 3"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", 100, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"),
        ("XREADGROUP GROUP block 9 BLOCK 30 STREAMS s >", 10, "XREADGROUP GROUP block 9 BLOCK 20 STREAMS s >"),
        ("XREAD COUNT 2 block 300 STREAMS s 1-1", 100, "XREAD COUNT 2 block 200 STREAMS s 1-1"),
    ],
)
def test_a_retried_command_keeps_its_remaining_timeout(line: str, passed_ms: int, again: str) -> None:
    assert with_remaining_timeout(line.encode().split(), passed_ms) == again.encode().split()
