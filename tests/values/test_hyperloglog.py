"""Tests the HyperLogLog encodings against plain registers, and the cardinality estimate."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.values import bit_planes, cardinality, hyperloglog
from redraft.values.bit_planes import Planes
from redraft.values.cardinality import REGISTERS
from redraft.values.hyperloglog import DENSE, DENSE_BYTES, SPARSE, SPARSE_MAX_BYTES, CorruptedError


def planes(ranks: bytes | bytearray) -> Planes:
    """Build bit planes from one rank byte per register."""
    return bit_planes.planes_of(hyperloglog.packed(bytes(ranks)))


def estimate(ranks: bytes | bytearray) -> int:
    return cardinality.estimate(bit_planes.counts_of(planes(ranks)))


places = st.lists(st.tuples(st.integers(0, 200) | st.integers(0, REGISTERS - 1), st.integers(1, 34)), max_size=60)
sparse_places = st.lists(st.tuples(st.integers(0, 80) | st.integers(0, REGISTERS - 1), st.integers(1, 3)), max_size=90)


@pytest.mark.slow
@given(places | sparse_places, st.booleans())
def test_both_encodings_hold_the_highest_rank_of_each_register(raised: list[tuple[int, int]], dense: bool) -> None:
    value = hyperloglog.empty()
    if dense:
        hyperloglog.make_dense(value)
    expected = bytearray(REGISTERS)
    for register, rank in raised:
        assert hyperloglog.raise_register(value, register, rank) == (rank > expected[register])
        expected[register] = max(rank, expected[register])
    assert hyperloglog.registers(value) == bytes(expected)
    if value[4] == SPARSE:
        assert len(value) <= SPARSE_MAX_BYTES
        assert sum(length for _, length, _ in hyperloglog.opcodes(value)) == REGISTERS
    else:
        assert dense or max(expected) > 32
    hyperloglog.make_dense(value)
    assert (value[4], len(value)) == (DENSE, DENSE_BYTES)
    assert hyperloglog.registers(value) == bytes(expected)
    assert [hyperloglog.dense_rank(value, register) for register in range(300)] == list(expected[:300])


@pytest.mark.slow
@given(places | sparse_places, places | sparse_places, st.booleans())
def test_bulk_register_updates_match_individual_ones(
    first: list[tuple[int, int]], second: list[tuple[int, int]], dense: bool
) -> None:
    value = hyperloglog.empty()
    if dense:
        hyperloglog.make_dense(value)
    for register, rank in first:
        hyperloglog.raise_register(value, register, rank)
    at_once = bytearray(value)
    for register, rank in sorted(second):
        hyperloglog.raise_register(value, register, rank)
    one_by_one = bytearray(at_once)
    wanted = bytearray(hyperloglog.registers(value))
    for register, rank in enumerate(wanted):
        if rank:
            hyperloglog.raise_register(one_by_one, register, rank)
    hyperloglog.raise_all(at_once, planes(wanted))
    assert at_once == one_by_one


@pytest.mark.slow
def test_batch_updates_match_individual_ones_up_to_the_sparse_size_limit() -> None:
    rng = random.Random(5)
    for count in (500, 1200, 1600, 1900):
        ranks = bytearray(REGISTERS)
        for register in rng.sample(range(REGISTERS), count):
            ranks[register] = rng.choice((1, 1, 2, 3))
        at_once, one_by_one = hyperloglog.empty(), hyperloglog.empty()
        hyperloglog.raise_all(at_once, planes(ranks))
        for register in range(REGISTERS):
            if ranks[register]:
                hyperloglog.raise_register(one_by_one, register, ranks[register])
        assert at_once == one_by_one


@given(st.binary(max_size=30), places)
def test_corrupt_opcodes_are_detected_by_their_register_count(opcodes: bytes, raised: list[tuple[int, int]]) -> None:
    value = hyperloglog.empty()
    value[16:] = opcodes
    with pytest.raises(CorruptedError):
        hyperloglog.registers(value)
    for register, rank in raised:
        try:
            hyperloglog.raise_register(value, register, rank)
        except CorruptedError:
            continue


def test_runs_of_equal_ranks_share_an_opcode() -> None:
    value = hyperloglog.empty()
    for register in (5, 7, 6, 4, 8):
        hyperloglog.raise_register(value, register, 2)
    assert list(hyperloglog.opcodes(value)) == [(0, 4, False), (2, 4, False), (2, 1, False), (0, REGISTERS - 9, True)]


def test_the_last_register_is_reachable_in_both_encodings() -> None:
    for dense in (False, True):
        value = hyperloglog.empty()
        if dense:
            hyperloglog.make_dense(value)
        assert hyperloglog.raise_register(value, REGISTERS - 1, 20)
        assert hyperloglog.registers(value) == bytes(REGISTERS - 1) + b"\x14"


def test_merging_takes_the_maximum_of_each_register() -> None:
    rng = random.Random(1)
    first = bytes(rng.choices(range(64), k=REGISTERS))
    second = bytes(rng.choices(range(64), k=REGISTERS))
    assert bit_planes.highest([planes(first), planes(second)]) == planes(bytes(map(max, first, second)))
    assert bit_planes.highest([]) == planes(bytes(REGISTERS))


def test_planes_hold_all_registers_and_count_them() -> None:
    ranks = bytes(random.Random(2).choices(range(64), range(64), k=REGISTERS))
    held = planes(ranks)
    assert hyperloglog.unpacked(bit_planes.packed_of(held)) == ranks
    assert bit_planes.counts_of(held) == [ranks.count(rank) for rank in range(64)]


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("count", [0, 1, 10, 1000, 20_000, 100_000])
def test_the_estimate_is_near_the_count(count: int) -> None:
    ranks = bytearray(REGISTERS)
    for number in range(count):
        register, rank = cardinality.register_and_rank(b"element %d" % number)
        ranks[register] = max(rank, ranks[register])
    assert abs(estimate(ranks) - count) <= 0.03 * count


def test_unreachable_register_states_still_have_an_estimate() -> None:
    assert estimate(b"\x33" * REGISTERS) == (1 << 63) - 1
    assert estimate(b"\x3f" * REGISTERS) >= 0


@pytest.mark.parametrize(
    ("element", "register", "rank"),
    [(b"", 5938, 2), (b"a", 12711, 2), (b"abcdefgh", 1383, 1), (b"a longer element of 37 bytes in total", 9240, 2)],
)
def test_register_and_rank_match_redis(element: bytes, register: int, rank: int) -> None:
    assert cardinality.register_and_rank(element) == (register, rank)
