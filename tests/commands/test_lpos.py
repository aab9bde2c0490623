"""The range of LPOS's RANK."""

from __future__ import annotations

from redraft.common.integers import INT64_MAX, INT64_MIN
from support.shell import Shell


def test_a_rank_that_cannot_be_negated_is_rejected_as_in_redis_8(shell: Shell) -> None:
    shell.run("RPUSH l a")
    assert shell("LPOS", "l", "a", "RANK", -INT64_MAX) is None
    assert shell.error("LPOS", "l", "a", "RANK", INT64_MIN) == (
        "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807"
    )
