"""Writes whose destination is also their source keep or clear its TTL as in Redis."""

from __future__ import annotations

import pytest

from redraft.commands.lists import lmove
from redraft.levels import REDIS_8
from support.shell import AnyShell, Shell

KEEPING = {
    "RPUSH k a": ["LMOVE k k LEFT RIGHT", "RPOPLPUSH k k", "BLMOVE k k RIGHT RIGHT 1", "BRPOPLPUSH k k 1"],
    "RPUSH k a b": ["LMOVE k k LEFT RIGHT"],
    "SADD k a": ["SMOVE k k a"],
    "SET k a": ["RENAME k k", "RENAMENX k k", "COPY k k REPLACE", "MOVE k 0"],
    "PFADD k a": ["PFMERGE k k", "PFCOUNT k"],
    "ZADD k 1 a": ["ZINCRBY k 1 a", "GEOADD k 1 1 a"],
}
CLEARING = {
    "RPUSH k 1": ["SORT k STORE k"],
    "SADD k a": ["SUNIONSTORE k k", "SINTERSTORE k k", "SDIFFSTORE k k"],
    "SET k a": ["BITOP NOT k k"],
    "ZADD k 1 a": ["ZUNIONSTORE k 1 k", "ZINTERSTORE k 1 k", "ZDIFFSTORE k 1 k", "ZRANGESTORE k k 0 -1"],
    "GEOADD k 1 1 a": ["GEOSEARCHSTORE k k FROMMEMBER a BYRADIUS 1 m", "GEORADIUS k 1 1 1 km STORE k"],
}
DEADLINE = 33177117420


@pytest.mark.parametrize(("cases", "expected"), [(KEEPING, DEADLINE), (CLEARING, -1)])
def test_only_a_stored_result_clears_the_ttl(either: AnyShell, cases: dict[str, list[str]], expected: int) -> None:
    for create, writes in cases.items():
        for write in writes:
            for line in ("DEL k", create, f"EXPIREAT k {DEADLINE}", write):
                either.run(line)
            assert either.run("EXPIRETIME k") == expected, write


@pytest.mark.parametrize(("level", "ttl"), [(REDIS_8 - 1, -1), (REDIS_8, 100)])
def test_an_old_entry_that_rotates_one_element_still_clears_the_ttl(shell: Shell, level: int, ttl: int) -> None:
    shell.run("RPUSH k a")
    shell.run("EXPIRE k 100")
    shell.context.level = level
    assert lmove(shell.context, b"LMOVE k k LEFT RIGHT".split()) == b"a"
    assert (shell.run("TTL k"), shell.run("LRANGE k 0 -1")) == (ttl, [b"a"])
