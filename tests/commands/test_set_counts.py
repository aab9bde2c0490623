"""SUNIONCARD and SDIFFCARD count what SUNION and SDIFF return."""

from __future__ import annotations

from random import Random

import pytest

from support.shell import Shell


@pytest.mark.parametrize("name", ["SUNION", "SDIFF"])
def test_the_count_is_that_of_the_result_up_to_the_limit(shell: Shell, name: str) -> None:
    random = Random(name)
    for key, size in {"a": 1, "b": 5, "c": 30, "d": 30}.items():
        shell("SADD", key, *random.sample(range(40), size))
    for _ in range(200):
        keys, limit = random.choices("abcde", k=random.randint(1, 4)), random.choice([0, 0, 1, 7, 33, 99])
        size = len(shell(name, *keys))
        assert shell(f"{name}CARD", len(keys), *keys, "LIMIT", limit) == min(size, limit or size), (keys, limit)


def test_approx_counts_exactly(shell: Shell) -> None:
    shell("SADD", "a", *range(3000))
    shell("SADD", "b", *range(2000, 5000))
    assert shell.run("SUNIONCARD 2 a b APPROX") == 5000
    assert shell.run("SUNIONCARD 2 a b LIMIT 4000 approx") == 4000
    assert shell.run("SDIFFCARD 2 a b APPROX").text == "ERR syntax error"


@pytest.mark.parametrize("name", ["SUNIONCARD", "SDIFFCARD"])
@pytest.mark.parametrize("arguments", ["0 a", "x a", "3 a b", "1 a LIMIT -1", "1 a LIMIT", "1 a b", "2 none text"])
def test_the_errors_are_those_of_sintercard(shell: Shell, name: str, arguments: str) -> None:
    shell.run("SET text x")
    assert shell.error(name, *arguments.split()) == shell.error("SINTERCARD", *arguments.split())
