"""Random vector set commands. Each key has a usual shape, from which some calls deviate.

Results with equal scores have no specified order, so a search asks for all elements, and TRUTH bypasses Redis's graph.
"""

from __future__ import annotations

import re
import struct

from hypothesis import strategies as st

from oracle.commands import Command, joined, weighted, with_options, words
from oracle.comparing import Allowances, Typed, only_shape, unordered
from redraft.datatypes.vectorset.rdb_form import VectorSetContent
from redraft.datatypes.vectorset.vector_set import ROW_TAIL, Element, Quantization, Shape
from redraft.rdb import payload
from support.processes import ReplyError

SHAPES: dict[bytes, tuple[int, Command]] = {
    b"v1": (3, ()), b"v2": (9, (b"Q8", b"M", b"8")), b"v\xff\x00": (5, (b"BIN",)), b"v4": (2, (b"NOQUANT",)),
}  # fmt: skip
"""The dimensions and options of each key."""
LOADED = payload.dump(
    VectorSetContent(Shape(3, Quantization.Q8, 16), [Element(b"a", b"\x7f\0\0" + ROW_TAIL.pack(2, 1), b"{}")], 1)
)
"""A payload for VLOAD that fits the key `v1`."""


def _one_of(text: bytes) -> st.SearchStrategy[bytes]:
    return st.sampled_from(text.split(b"|"))


key = st.sampled_from([*SHAPES, *SHAPES, b"text", b"none"])
element = _one_of(b"a|b|c|d|ab|a\0|a\0\1|\xff|12|")
attributes = _one_of(
    b'{"n":1,"s":"x"}|{"n":2.5,"s":"12","l":[1,"x"]}|{"s":"a\\"b","n":-3,"t":true}| { "o":{"n":[9]} , "n" : 0 }|'
    b'{"n":null,"l":[]}|{"n":{},"s":""}|{"n":7|{}|junk|'
)
_number = st.one_of(st.integers(-9, 9).map(float), st.floats(-100, 100, width=32))
_operand = _one_of(b'.n|.n|.s|.l|.t|.none|0|1|2|-3|2.5|1e1|"x"|\'12\'|""|null|[1,"x"]|[]|not .n|!.s')
_operator = _one_of(b"+|-|*|/|%|**|<|<=|>|>=|==|!=|in|and|or|&&").map(lambda sign: b" %b " % sign)
_operation = st.tuples(_operand, _operator, _operand).map(b"".join)
expression = st.one_of(
    _operand, _operation, st.tuples(_operation, _operator | st.just(b" || "), _operation).map(b"".join),
    st.tuples(_operand, _operator, _operation.map(lambda inner: b"( %b )" % inner)).map(b"".join),
)  # fmt: skip
_INVALID_VECTORS = [
    (b"VALUES", b"0"), (b"VALUES", b"x"), (b"VALUES", b"1", b"nan"), (b"VALUES", b"1", b"1e999"), (b"FP32", b"abc"),
    (b"VALUES", b"99999999999"), (b"VALUES", b"2", b"1", b"1_0"), (b"FP64", b"abcdabcd"),
]  # fmt: skip


def _vector(dimensions: int) -> st.SearchStrategy[Command]:
    numbers = st.lists(_number, min_size=dimensions, max_size=dimensions)
    return st.one_of(
        numbers.map(lambda each: (b"VALUES", b"%d" % dimensions, *[b"%.9g" % number for number in each])),
        numbers.map(lambda each: (b"fp32", struct.pack(f"<{dimensions}f", *each))),
    )


def _calls_on(name: bytes) -> st.SearchStrategy[Command]:
    dimensions, options = SHAPES[name]
    own_key = weighted(20, st.just(name), st.just(b"text"))
    vector = weighted(12, _vector(dimensions), st.sampled_from(_INVALID_VECTORS))
    vadd = with_options(
        joined(words("VADD", own_key), vector, words(element), st.just(options)),
        words("SETATTR", attributes), words("SETATTR", attributes), words("CAS"),
        weighted(3, words("EF", st.just(b"50")), words("EF", st.just(b"0")), words("M", st.just(b"3"))),
    )  # fmt: skip
    query = weighted(4, vector, words("ELE", element), words("ELE", element), _vector(dimensions + 1))
    vsim = with_options(
        joined(words("VSIM", own_key), query, words("TRUTH", "COUNT", st.just(b"20"))),
        words("WITHSCORES"), words("WITHSCORES"), words("WITHATTRIBS"), words("FILTER", expression),
        words("EPSILON", _one_of(b"0.13|0.41|0.77|5|0")), words("NOTHREAD"), words("FILTER-EF", _one_of(b"9|9|0")),
    )  # fmt: skip
    return weighted(2, vadd, vsim)


_bound = st.one_of(_one_of(b"-|+|a"), st.tuples(_one_of(b"[|("), element).map(b"".join))
_count = _one_of(b"0|1|2|-2|20|x")
command: st.SearchStrategy[Command] = weighted(
    10,
    st.one_of(*map(_calls_on, SHAPES)),
    words("VREM", key, element),
    words("VSETATTR", key, element, attributes),
    words(_one_of(b"VGETATTR|VISMEMBER|VEMB"), key, element),
    words("VEMB", key, element, "RAW"),
    words(_one_of(b"VCARD|VDIM|VINFO|VRANDMEMBER|TYPE"), key),
    st.one_of(words("VRANDMEMBER", key, _count), words("VRANGE", key, "-", "+", _count)),
    words("VRANGE", key, _bound, _bound),
)
own_command = st.one_of(words("VLOAD", key, st.sampled_from([LOADED, LOADED[:-1]])), words("DUMP", key))
"""Calls that Redis lacks or answers differently."""


def _elements(reply: Typed) -> list[Typed] | None:
    return reply[1] if isinstance(reply, tuple) and isinstance(reply[1], list) else None


def _maybe_score(reply: Typed) -> float | None:
    text = reply[1] if isinstance(reply, tuple) and reply[0] == "," else reply
    is_score = isinstance(text, bytes) and (text in (b"0", b"1") or text.startswith((b"0.", b"1.0")) or b"e-" in text)
    return float(text) if is_score else None


class _Results:
    """The reply of VSIM, without the order of equal scores and the last digits of each. In RESP2 it is flat, so only
    its scores are compared in order."""

    def __init__(self, reply: tuple[str, list[Typed]]) -> None:
        self.sign = reply[0]
        flat = [part for each in reply[1] for part in _elements(each) or [each]]
        self.scores = [score for score in map(_maybe_score, flat) if score is not None]
        self.others = sorted([each for each in flat if _maybe_score(each) is None], key=repr)

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, _Results)
            and (self.sign, self.others, len(self.scores)) == (other.sign, other.others, len(other.scores))
            and all(abs(mine - real) < 1e-6 for mine, real in zip(self.scores, other.scores, strict=True))
        )

    __hash__ = None


def as_doubles(reply: Typed) -> Typed:
    """Ignore which of two equally short and equally near texts stands for a double."""
    if isinstance(reply, tuple):
        return reply[0], as_doubles(reply[1])
    if isinstance(reply, bytes) and re.fullmatch(rb"-?[0-9]+\.[0-9]+(e[+-][0-9]+)?", reply):
        return float(reply)
    return [*map(as_doubles, reply)] if isinstance(reply, list) else reply


def _without_graph(reply: Typed) -> Typed:
    """Leave out the fields of VINFO that describe Redis's graph or process, and the count of attributes, which
    Redis does not keep right."""
    if (fields := _elements(reply)) is None:
        return reply
    pairs = zip(fields[::2], fields[1::2], strict=True)
    return reply[0], [pair for pair in pairs if pair[0][1] not in (b"max-level", b"vset-uid", b"attributes-count")]


def _any_case(normalize):
    """Redis has the names of a module's commands in upper case in its arity errors."""

    def allow(reply: Typed) -> Typed:
        is_arity_error = isinstance(reply, ReplyError) and "wrong number of arguments" in reply.args[0]
        return ReplyError(reply.args[0].lower()) if is_arity_error else normalize(reply)

    return allow


_NORMALIZERS = {
    **dict.fromkeys(b"vadd vrem vcard vdim vgetattr vsetattr vismember vrange".split(), lambda reply: reply),
    b"vsim": lambda reply: reply if _elements(reply) is None else _Results(reply),
    b"vemb": as_doubles,
    b"vinfo": _without_graph,
    b"vrandmember": lambda reply: unordered(only_shape(reply)),
}
ALLOWANCES: Allowances = {name: _any_case(normalize) for name, normalize in _NORMALIZERS.items()}
