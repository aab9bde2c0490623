"""The V commands against a model, in plain and paged sets. tests/oracle compares them with Redis."""

from __future__ import annotations

import math
import struct
from random import Random

import numpy
import pytest

from redraft.datatypes.vectorset import projection, rows, scan, vector_set
from redraft.datatypes.vectorset.vector_set import Quantization, Shape, VectorSet, VectorSetHeader
from redraft.resp.reply import Status
from redraft.values.btree.paged import Paged
from support.pages import BareShell, PagedShell
from support.shell import Shell

every_quantization = pytest.mark.parametrize("kind", [each.name for each in Quantization])


def blob(random: Random, dimensions: int) -> bytes:
    return struct.pack(f"<{dimensions}f", *[random.gauss(0, 1) for _ in range(dimensions)])


def test_a_search_returns_the_most_similar_elements_with_their_scores():
    shell = Shell()
    for name, vector in {"east": "2 0", "north": "0 5", "west": "-1 0", "northeast": "3 4"}.items():
        assert shell.run(f"VADD k VALUES 2 {vector} {name} NOQUANT") is True
    assert shell.run("VSIM k VALUES 2 1 0 COUNT 3") == [b"east", b"northeast", b"north"]
    scores = dict(shell.run("VSIM k ELE east WITHSCORES EPSILON 0.5"))
    assert scores == pytest.approx({b"east": 1, b"northeast": 0.8, b"north": 0.5})


@pytest.mark.slow(quick_cases=2)
@every_quantization
@pytest.mark.parametrize("is_paged", [False, True])
def test_random_writes_keep_the_elements_of_a_model(monkeypatch, kind, is_paged):
    monkeypatch.setattr(vector_set, "BLOCK_BYTES", 64)
    shell, random = PagedShell() if is_paged else BareShell(), Random(kind)
    names = [bytes(random.choices(b"\0\1a\xff", k=random.randrange(4))) for _ in range(60)]
    model: dict[bytes, tuple[list[float], bytes | None]] = {}
    for step in range(400):
        name, action = random.choice(names), random.random()
        if action < 0.55:
            vector = blob(random, 3)
            assert shell("VADD", "k", "FP32", vector, name, kind) == (name not in model)
            shell("VADD", "alone", "FP32", vector, "x", kind)
            model[name] = shell("VEMB", "alone", "x"), model.get(name, (0, None))[1]
        elif action < 0.8:
            assert shell("VREM", "k", name) == (model.pop(name, None) is not None)
        elif shell("VSETATTR", "k", name, text := random.choice([b"", b"%d" % step])):
            model[name] = model[name][0], text or None
        if step % 40 == 39:
            if is_paged:
                shell.restart()
            assert isinstance(shell.context.get(b"k"), Paged) == is_paged
            assert shell("VRANGE", "k", "-", "+") == sorted(model) == sorted(shell("VRANDMEMBER", "k", 99))
            assert {name: (shell("VEMB", "k", name), shell("VGETATTR", "k", name)) for name in model} == model
            count = dict(shell("VINFO", "k"))[Status(b"attributes-count")]
            assert count == sum(text is not None for _, text in model.values())
            shell.keyspace.check()
    assert all(shell("VREM", "k", name) for name in model)
    assert shell("EXISTS", "k") == 0


@every_quantization
@pytest.mark.parametrize("dimensions", [2, 70, 1500])
def test_the_preselection_loses_no_result(monkeypatch, kind, dimensions):
    """The vectors are so close to each other that rounding errors decide their order."""
    monkeypatch.setattr(vector_set, "BLOCK_BYTES", 7 * dimensions)
    monkeypatch.setattr(scan, "STEP_BYTES", 96 << 10)
    shell, random = BareShell(), numpy.random.default_rng(1)
    center = random.normal(size=dimensions)
    for name in range(150):
        vector = center + random.normal(size=dimensions) * random.choice([0, 1e-4, 1e-3, 0.5])
        shell("VADD", "k", "FP32", vector.astype("<f4").tobytes(), name, kind, "SETATTR", f'{{"n":{name}}}')
    value, query = shell.context.get(b"k"), center.astype("<f4")
    measure = scan.Distances(value.shape, rows.encode(value.shape, query))
    distances = measure.exact(rows.view(value.shape, b"".join(value.blocks))).tolist()
    expected = sorted(range(150), key=distances.__getitem__)
    search = "VSIM", "k", "FP32", query.tobytes()
    for count in 1, 10, 60, 200:
        assert [*map(int, shell(*search, "COUNT", count))] == expected[:count]
        odd = [name for name in expected if name % 2]
        assert [*map(int, shell(*search, "COUNT", count, "FILTER", ".n % 2"))] == odd[:count]


@pytest.mark.parametrize("number", [math.nan, -math.nan, math.inf, 3e38])
@every_quantization
def test_a_vector_without_a_finite_norm_is_stored_as_zeros(kind, number):
    shell = BareShell()
    shell("VADD", "k", "FP32", struct.pack("<2f", number, 1), "a", kind)
    _, components, norm, *_ = shell("VEMB", "k", "a", "RAW")
    assert (set(components), norm) == ({0}, math.inf)
    assert shell("VSIM", "k", "ELE", "a") == [b"a"]


@pytest.mark.parametrize(("given", "reduced"), [(1, 1), (5, 3), (8, 8), (300, 171), (300, 299)])
def test_the_standard_projection_is_a_corner_of_the_hadamard_matrix_and_can_be_inverted(given, reduced):
    shape = Shape(reduced, Quantization.NOQUANT, 16, given)
    value, vector = VectorSet(VectorSetHeader(shape)), numpy.random.default_rng(1).normal(size=given).astype("<f4")
    signs = numpy.array([[(-1) ** (row & column).bit_count() for column in range(given)] for row in range(reduced)])
    projected = projection.project(value, vector)
    assert projected == pytest.approx(signs @ vector / math.sqrt(given), abs=1e-5)
    assert projection.project(value, projection.preimage(shape, projected)) == pytest.approx(projected, abs=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize(
    "write", ["VADD k FP32 @ new NOQUANT", "VADD k FP32 @ 7 NOQUANT", "VREM k 7", "VSETATTR k 7 1"]
)
def test_a_write_to_a_large_set_reads_and_writes_a_few_pages(write):
    shell, random = PagedShell(page_bytes=8 << 10, paged_value_bytes=1 << 20), Random(1)
    vector = blob(random, 1000)
    for name in range(5000):
        shell("VADD", "k", "FP32", vector, name, "NOQUANT")
    shell.restart()
    image = shell.image
    image.read_bytes = image.written_bytes = 0
    shell(*[vector if word == "@" else word for word in write.split()])
    image.flush()
    assert shell("MEMORY", "USAGE", "k") > 20e6 > 100 * max(image.read_bytes, image.written_bytes)
