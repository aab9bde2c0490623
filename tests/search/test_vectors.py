"""Nearest neighbours are exact, wherever a vector is stored."""

from __future__ import annotations

import numpy
import pytest
from pyroaring import BitMap

from redraft.search import vectors
from redraft.search.schema import ELEMENT_BYTES, METRICS, VECTOR, Field, VectorOptions
from redraft.search.work import Work

DIMENSIONS = 48


def nearest(metric, rows, order, query, among):
    column = vectors.VectorColumn(
        Field(b"v", b"v", VECTOR, vector=VectorOptions("FLAT", "FLOAT32", DIMENSIONS, metric))
    )
    for number, row in enumerate(order):
        column.set(number, [rows[row]])
    found = column.nearest(query, 5, BitMap(number for number, row in enumerate(order) if row in among), Work())
    return sorted((distance, int(order[number])) for number, distance in found.items())[:5]


@pytest.mark.parametrize("metric", METRICS)
@pytest.mark.parametrize("spread", [1, 1e-6])
@pytest.mark.parametrize("among", [range(200), range(0, 200, 17)])
def test_results_equal_those_in_doubles_in_any_order(metric, spread, among, monkeypatch):
    monkeypatch.setattr(vectors, "BLOCK_BYTES", 4 * DIMENSIONS * 37)
    random = numpy.random.default_rng(1)
    rows = (1 + spread * random.normal(size=(200, DIMENSIONS))).astype("f4")
    query = random.normal(size=DIMENSIONS).astype("f4")
    exact, point = rows.astype("f8"), query.astype("f8")
    distances = {
        "L2": ((exact - point) ** 2).sum(axis=1),
        "IP": 1 - exact @ point,
        "COSINE": 1 - exact @ point / numpy.linalg.norm(exact, axis=1) / numpy.linalg.norm(point),
    }[metric].astype("f4")
    expected = sorted((float(distances[row]), row) for row in among)[:5]
    for order in (range(200), random.permutation(200)):
        assert nearest(metric, rows, order, query, among) == expected


def test_removed_vectors_free_their_memory_and_leave_the_others_in_place(monkeypatch):
    monkeypatch.setattr(vectors, "BLOCK_BYTES", 4 * 37)
    column = vectors.VectorColumn(Field(b"v", b"v", VECTOR, vector=VectorOptions("FLAT", "FLOAT32", 1, "L2")))
    random, model = numpy.random.default_rng(2), {}
    for step, number in enumerate([*range(100), *random.integers(100, size=600).tolist()]):
        model[number] = random.integers(1000, size=random.integers(4 if step < 400 else 2)).tolist()
        column.set(number, [numpy.array([each], "f4") for each in model[number]])
        found = column.within(numpy.zeros(1, "f4"), 1e6, BitMap(model), Work())
        assert found == {each: min(values) ** 2 for each, values in model.items() if values}
    assert column.memory_bytes() == 800 + sum(map(len, model.values())) * (4 + vectors.ROW_BYTES)


@pytest.mark.parametrize("element_type", ELEMENT_BYTES)
def test_a_vector_needs_its_size_and_finite_numbers(element_type):
    options = VectorOptions("FLAT", element_type, 2, "L2")
    assert vectors.maybe_vector(options, [1, 2.0]).tolist() == [1, 2]
    assert vectors.maybe_vector(options, bytes(2 * ELEMENT_BYTES[element_type])).tolist() == [0, 0]
    for bad in ([1], [1, True], [1, "2"], [1, 1e300], b"x"):
        assert vectors.maybe_vector(options, bad) is None
