"""Differential test of cjson, cmsgpack, struct and bit against redis-server, on random and corrupt input."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from oracle.comparing import connect
from oracle.engine import answered
from redraft.lua.interpreter import Interpreter
from support.processes import RedisServer
from support.script_host import DictHost
from support.tries import tries

pytestmark = pytest.mark.redis_server

same_examples = settings(
    max_examples=tries(20),
    derandomize=True,
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow, HealthCheck.data_too_large],
)

Compare = Callable[..., None]


@pytest.fixture
def alike(oracle: RedisServer) -> Compare:
    """Asserts that a script gives the same reply in redraft and Redis."""
    lua, theirs, host = Interpreter(memory_limit=64 * 1024 * 1024), connect(oracle.port, 2), DictHost()

    def compare(script: str, *argv: bytes) -> None:
        real = theirs("EVAL", script, 0, *argv)
        assert answered(lua, script, *argv, protocol=2, host=host) == real, (script, argv)

    return compare


def literal(value: Any) -> str:
    """Format a value as a Lua literal."""
    if value is None:
        return "cjson.null"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, bytes):
        return '"' + "".join(f"\\{byte:03d}" for byte in value) + '"'
    if isinstance(value, float):
        return {"inf": "(1/0)", "-inf": "(-1/0)", "nan": "(0/0)"}.get(repr(value), repr(value))
    if isinstance(value, list):
        return "{" + ",".join(map(literal, value)) + "}"
    if isinstance(value, dict):
        return "{" + ",".join(f"[{literal(key)}]={literal(item)}" for key, item in value.items()) + "}"
    return str(value)


words = st.binary(max_size=40) | st.sampled_from([b"id", b"name", b"a/b", b'"', b"\\", b"\n", b"x" * 300])
numbers = st.integers(-(2**70), 2**70) | st.integers(-300, 70_000) | st.floats(width=32) | st.floats()
plain = st.none() | st.booleans() | words | numbers
# Redis's Lua hashes long strings differently, so the order of such keys may differ.
keys = (
    st.binary(max_size=31)
    | st.integers(-2, 20)
    | st.floats(allow_nan=False, allow_infinity=False).map(lambda n: n or 1.5)
)
values = st.recursive(
    plain, lambda inner: st.lists(inner, max_size=20) | st.dictionaries(keys, inner, max_size=6), max_leaves=25
)


@pytest.mark.slow(quick_cases=1)
@given(value=values)
@same_examples
def test_value_encoding_matches_redis(alike: Compare, value: Any) -> None:
    for write in ("cjson.encode", "cmsgpack.pack"):
        alike(f"return {write}({literal(value)})")


json_values = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**70), 2**70) | st.floats() | st.text(max_size=10),
    lambda inner: st.lists(inner, max_size=5) | st.dictionaries(st.text(max_size=5), inner, max_size=5),
    max_leaves=15,
)


@given(value=json_values, indent=st.sampled_from([None, 1]), ascii=st.booleans(), cut=st.none() | st.integers(0, 100))
@same_examples
def test_json_decoding_matches_redis(
    alike: Compare, value: Any, indent: int | None, ascii: bool, cut: int | None
) -> None:
    text = json.dumps(value, indent=indent, ensure_ascii=ascii).encode("utf-8", "surrogatepass")
    alike("return cmsgpack.pack(cjson.decode(ARGV[1]))", text if cut is None else text[:cut])


fragments = st.lists(
    st.sampled_from(
        [*'{}[]:,"\\ -+.eExX019', '"a"', "true", "false", "null", "inf", "NaN", "\\u00e9", "\\ud83d", "\0"]
    ),
    max_size=8,
).map("".join)


@pytest.mark.slow(quick_cases=1)
@given(text=fragments)
@settings(same_examples, max_examples=tries(50))
def test_invalid_json_is_rejected_as_in_redis(alike: Compare, text: str) -> None:
    alike("return cmsgpack.pack(cjson.decode(ARGV[1]))", text.encode())


packed = st.lists(
    st.binary(min_size=1, max_size=9) | st.sampled_from([bytes([code]) for code in range(0x80, 0xE2)]), max_size=12
).map(b"".join)


@pytest.mark.slow(quick_cases=1)
@given(data=packed, offset=st.integers(-1, 5), limit=st.integers(-1, 3))
@settings(same_examples, max_examples=tries(50))
def test_msgpack_decoding_matches_redis(alike: Compare, data: bytes, offset: int, limit: int) -> None:
    alike("return cmsgpack.pack({cmsgpack.unpack(ARGV[1])})", data)
    alike(f"return cmsgpack.pack({{cmsgpack.unpack_limit(ARGV[1], {limit}, {offset})}})", data)
    alike(f"return cmsgpack.pack({{cmsgpack.unpack_one(ARGV[1], {offset})}})", data)


formats = st.lists(
    st.sampled_from(["b", "B", "h", "H", "l", "L", "T", "i", "I", "i3", "I7", "i8", "I1", "f", "d"])
    | st.sampled_from(["x", "<", ">", "!4", "!", " "]),
    max_size=8,
).map("".join)
integers = st.integers(-(2**63), 2**63 - 1) | st.integers(-70_000, 70_000)


@pytest.mark.slow(quick_cases=1)
@given(form=formats, numbers=st.lists(integers | st.floats(-(2.0**100), 2.0**100, width=32), min_size=8, max_size=8))
@same_examples
def test_struct_packing_matches_redis(alike: Compare, form: str, numbers: list[float]) -> None:
    real = [number if "f" in form or "d" in form else int(number) % 2**62 for number in numbers]
    alike(f"return struct.pack('{form}', {','.join(map(literal, real))})")
    alike(f"return struct.size('{form}')")


@given(form=formats, data=st.binary(max_size=40), start=st.integers(1, 4))
@same_examples
def test_struct_unpacking_matches_redis(alike: Compare, form: str, data: bytes, start: int) -> None:
    alike(f"return cmsgpack.pack({{struct.unpack('{form}', ARGV[1], {start})}})", data)


irregular_formats = st.lists(
    st.sampled_from(
        ["b", "H", "i0", "i3", "I12", "i33", "d", "f", "c", "c0", "c3", "s", "x", "q", "?", ">", "!", "!3"]
    ),
    max_size=5,
).map("".join)
struct_arguments = st.sampled_from(["2", "-2.5", "-0.5", "1e10", "2^-140", "2^-1060", "'7'", "'hello'", "''", "{}"])


@given(
    form=irregular_formats, arguments=st.lists(struct_arguments, min_size=5, max_size=5), data=st.binary(max_size=20)
)
@same_examples
def test_struct_strings_and_errors_match_redis(alike: Compare, form: str, arguments: list[str], data: bytes) -> None:
    alike(f"return struct.pack('{form}', {','.join(arguments)})")
    alike(f"return struct.size('{form}')")
    alike(f"return cmsgpack.pack({{struct.unpack('{form}', ARGV[1])}})", data)


BIT_OPERATIONS = ["band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror"]


@given(a=integers | st.floats(-1e300, 1e300), b=integers, c=st.integers(-40, 40))
@same_examples
def test_bit_operations_match_redis(alike: Compare, a: float, b: int, c: int) -> None:
    calls = [f"bit.{name}({a}, {b})" for name in BIT_OPERATIONS] + [f"bit.{name}({a}, {c})" for name in BIT_OPERATIONS]
    calls += [f"bit.{name}({a})" for name in ("tobit", "bnot", "bswap", "tohex")] + [f"bit.tohex({a}, {c})"]
    alike("return {" + ",".join(calls) + "}")
