"""Random time series commands, and what to ignore when their replies are compared with Redis's.

Keys whose names begin with `w` never get NaN, and only they are asked for TWA, which treats NaN differently in Redis
(docs/reference/time-series.md). TWA is not combined with a filter, for which Redis 8.8.0 may crash.
"""

from __future__ import annotations

import re
from itertools import chain
from random import Random

from hypothesis import strategies as st

from oracle.commands import Command
from oracle.comparing import Allowances, Typed
from oracle.drawing import draw


def _one_of(*choices: str) -> st.SearchStrategy[Command]:
    """One of some sequences of words."""
    return st.sampled_from([tuple(choice.encode().split()) for choice in choices])


def _call(*parts: str | st.SearchStrategy[Command]) -> st.SearchStrategy[Command]:
    strategies = [_one_of(part) if isinstance(part, str) else part for part in parts]
    return st.tuples(*strategies).map(lambda drawn: tuple(chain.from_iterable(drawn)))


def _maybe(*parts: str | st.SearchStrategy[Command], one_in: int = 3) -> st.SearchStrategy[Command]:
    present = _call(*parts)
    return st.integers(1, one_in).flatmap(lambda number: present if number == 1 else st.just(()))


def _mostly(usual: st.SearchStrategy[Command], *rare: str) -> st.SearchStrategy[Command]:
    return st.integers(1, 25).flatmap(lambda number: _one_of(*rare) if number == 1 else usual)


def _integers(low: int, high: int) -> st.SearchStrategy[Command]:
    return st.integers(low, high).map(lambda number: (b"%d" % number,))


_REDUCERS = ["avg", "sum", "min", "max", "range", "count", "countnan", "countall", "std.p", "std.s", "var.p", "var.s"]
_AGGREGATORS = [*_REDUCERS, "first", "last"]
_RECOMPUTED = [name for name in _AGGREGATORS if name != "countnan"]

_plain_key = _mostly(_one_of("ts1", "ts1", "ts1", "ts2", "ts3", "ts4"), "none", "text")
_weighted_key = _one_of("w1", "w1", "w1", "w2", "w3")
key = st.one_of(_plain_key, _plain_key, _weighted_key)
_time = _mostly(_integers(0, 120), "-1", "x", "4000")
_number = st.one_of(
    _integers(-5, 20),
    st.floats(-100, 100).map(lambda number: (b"%r" % number,)),
    _one_of("0.5", "-0", "1e17", "2.5e-3"),
)
_value = _mostly(st.one_of(_number, _number, _number, _one_of("nan", "1", "2")), "x", "inf", ".5")
_policy = _mostly(_one_of("BLOCK", "first", "LAST", "last", "MIN", "MAX", "SUM"), "x")
_labels = _mostly(_one_of("", "a 1", "a 1 b x", "a 2 b x", "a 1 b y c 3", "b y"), "a", "a (", "a 1,2")
_changeable = _call(
    _maybe("RETENTION", _mostly(_one_of("0", "0", "30", "70"), "-1", "x"), one_in=6),
    _maybe("DUPLICATE_POLICY", _policy, one_in=2),
    _maybe("IGNORE", _mostly(_one_of("0 0", "5 3", "20 1.5"), "-1 1", "1 x"), one_in=6),
)
_settings = _call(
    _changeable,
    _maybe("ENCODING", _mostly(_one_of("COMPRESSED", "uncompressed"), "x")),
    _maybe("CHUNK_SIZE", _mostly(_one_of("4096", "8192"), "50", "x")),
)
_with_labels = _maybe("LABELS", _labels, one_in=1)
_sample = st.one_of(
    _call(_plain_key, _time, _value), _call(_plain_key, _time, _value), _call(_weighted_key, _time, _number)
)
_duration = _mostly(_one_of("1", "7", "10", "25", "1000"), "0", "x")
_range = st.one_of(
    _one_of("- +"),
    _call(_mostly(_integers(0, 60), "-", "+"), _mostly(_integers(50, 130), "+", "x")),
    _call(_time, _time),
)


def _aggregation(aggregators: st.SearchStrategy[Command]) -> st.SearchStrategy[Command]:
    return _call(
        _maybe("ALIGN", _mostly(_one_of("3", "15", "start", "+"), "x")), "AGGREGATION", aggregators, _duration,
        _maybe("BUCKETTIMESTAMP", _mostly(_one_of("-", "end", "~"), "x")), _maybe("EMPTY", one_in=2),
    )  # fmt: skip


_aggregator = _mostly(_one_of(*_AGGREGATORS), "x", "min,")
_several = _one_of("min,max", "last,countnan", "first,sum,countall", "avg,std.s,count,last")
_options = _maybe("COUNT", _mostly(_integers(1, 6), "0", "x"), one_in=5)
_filters = _call(
    _maybe("FILTER_BY_TS", _time, _time, _one_of("10 20 30 40 50 60", "0 7 14 21 25 28"), one_in=8),
    _maybe("FILTER_BY_VALUE", _mostly(_one_of("0 10", "-inf 1", "2 50"), "x 1"), one_in=6),
)
_matchers = _mostly(
    _one_of("a=1", "a=(1,2)", "b=x", "b=(x,y) a!=2", "a=1 b=", "a=(1,2) c!=", "b=y a!=(1,3)", "a=9"),
    "a",
    "a!=1",
    "a=(1",
)
_reported = _one_of("", "", "WITHLABELS", "SELECTED_LABELS b z")
_weighted = _one_of("twa", "twa", "max,twa,last")
_weighted_range = _call(_one_of("TS.RANGE", "TS.REVRANGE"), _weighted_key)
_single_range = _one_of("TS.RANGE", "TS.RANGE", "TS.REVRANGE")
_multiple_range = _call(_one_of("TS.MRANGE", "TS.MREVRANGE"), _range, _options, _filters, _reported)

_samples = st.one_of(
    _call("TS.ADD", _sample), _call("TS.ADD", _sample, "ON_DUPLICATE", _policy),
    _call("TS.ADD", _sample, _settings, _with_labels), _call("TS.MADD", _sample, _sample, _maybe(_sample)),
    _call(_one_of("TS.INCRBY", "TS.DECRBY"), key, _number, "TIMESTAMP", _integers(60, 150), _maybe(_changeable)),
)  # fmt: skip
_definitions = st.one_of(
    _call("TS.CREATE", key, _settings, _with_labels), _call("TS.CREATE", key, _with_labels),
    _call("TS.ALTER", key, _changeable, _maybe("LABELS", _labels)),
    st.one_of(
        _call("DEL", key), _call(_one_of("RENAME", "RENAMENX"), _plain_key, _plain_key), _one_of("SET text 1"),
        _call("COPY", _plain_key, _plain_key, _maybe("REPLACE")), _call("TYPE", key),
    ),
)  # fmt: skip
_reads = st.one_of(
    _call("TS.GET", key), _call("TS.INFO", key),
    _call(_single_range, key, _range, _options, _filters),
    _call(_single_range, key, _range, _options, _filters, _aggregation(st.one_of(_aggregator, _aggregator, _several))),
    st.one_of(
        _call(_weighted_range, "- +", _aggregation(_weighted)),
        _call(_weighted_range, _integers(0, 60), _integers(60, 130), "AGGREGATION", _weighted, _duration),
    ),
    st.one_of(_call("TS.QUERYINDEX", _matchers), _call("TS.MGET", _reported, "FILTER", _matchers)),
    _call(
        _multiple_range, _maybe(_aggregation(st.one_of(_aggregator, _aggregator, _several))), "FILTER", _matchers,
        _maybe("GROUPBY", _one_of("a", "b"), "REDUCE", _mostly(_one_of(*_REDUCERS), "first"), one_in=2),
    ),
)  # fmt: skip
_any_rules = st.one_of(
    _call("TS.CREATERULE", _plain_key, _plain_key, "AGGREGATION", _aggregator, _duration, _maybe(_time)),
    _call("TS.CREATERULE ts1", _plain_key, "AGGREGATION", _aggregator, _duration, _maybe(_time)),
    _call("TS.CREATERULE w1", _weighted_key, "AGGREGATION", _one_of("twa", "twa", "avg"), _duration, _maybe(_time)),
    _call("TS.DELETERULE", key, key),
)
_compaction = _one_of("c1", "c2")
_compacted = _call("TS.RANGE", _compaction, "- +")
_deletions = st.one_of(
    _call("TS.DEL", key, _mostly(_integers(0, 60), "-", "x"), _mostly(_integers(60, 130), "+")),
    st.tuples(key, st.integers(0, 140), st.integers(0, 12)).map(
        lambda drawn: (b"TS.DEL", *drawn[0], b"%d" % drawn[1], b"%d" % (drawn[1] + drawn[2]))
    ),
)
_latest = st.one_of(
    _call("TS.GET", _compaction, _maybe("LATEST", one_in=2)), _one_of("TS.MGET LATEST FILTER d=1"),
    _call("TS.RANGE", _compaction, _range, "LATEST", _maybe(_aggregation(_aggregator))),
    _call("TS.MRANGE", _range, "LATEST FILTER d=1", _maybe("GROUPBY d REDUCE max")),
)  # fmt: skip


def _setup(*aggregators: str) -> st.SearchStrategy[list[Command]]:
    """The calls that give `w1` the compactions `c1` and `c2`."""
    rules = [
        _call(
            f"TS.CREATERULE w1 {name} AGGREGATION",
            _one_of(*aggregators),
            _one_of("1", "7", "25"),
            _maybe(_integers(0, 30)),
        )
        for name in ("c1", "c2")
    ]
    created = map(_one_of, ("TS.CREATE c1 LABELS d 1", "TS.CREATE c2 LABELS d 1"))
    return st.tuples(_call("TS.CREATE w1", _changeable), *created, *rules).map(list)


def _weighted_choice(*parts: tuple[int, st.SearchStrategy[Command]]) -> st.SearchStrategy[Command]:
    choices = [strategy for weight, strategy in parts for _ in range(weight)]
    return st.integers(0, len(choices) - 1).flatmap(choices.__getitem__)


command = _weighted_choice(
    (7, _samples), (2, _definitions), (4, _reads), (3, _any_rules), (1, _deletions),
    (1, _call(_one_of("TS.GET", "TS.INFO"), key, "LATEST")), (1, _call(_single_range, key, _range, "LATEST")),
    (1, _call("TS.MRANGE - + LATEST FILTER", _matchers)),
)  # fmt: skip
"""Any call. Only `comparable_calls` avoids the defects of Redis."""
with_current_time = st.one_of(
    _call(_one_of("TS.ADD clock * 1 ON_DUPLICATE SUM", "TS.INCRBY clock 1", "TS.MADD clock * 2 ts1 * 3")),
    _call("TS.CREATERULE clock", key, "AGGREGATION sum 50"), _call("PEXPIRE", key, _one_of("5", "300")),
    _call("TS.ADD", key, "1 1 LABELS a 1"),
)  # fmt: skip
"""Calls whose results depend on the time."""
LONG_BUCKETS_SETUP: list[Command] = [
    (b"DEL", b"dense"), (b"TS.CREATE", b"dense"), (b"TS.CREATE", b"dense-sums"),
    (b"TS.CREATERULE", b"dense", b"dense-sums", b"AGGREGATION", b"sum", b"100"), (b"TS.ADD", b"dense", b"1", b"1"),
]  # fmt: skip
with_long_buckets = _weighted_choice(
    (6, _call("TS.ADD dense", _integers(0, 115), _number, "ON_DUPLICATE SUM")),
    (1, _one_of("TS.GET dense-sums LATEST", "TS.INFO dense", "TS.DEL dense 90 115")),
)
"""Calls that mostly stay in the open bucket of the rule that `LONG_BUCKETS_SETUP` creates."""
_OUT_OF_ORDER = _weighted_choice((7, _samples), (1, _definitions), (5, _reads), (2, _deletions), (2, _compacted))
_IN_ORDER = _weighted_choice((7, _samples), (2, _definitions), (5, _reads), (2, _any_rules), (2, _latest))


def comparable_calls(random: Random, count: int, *, in_order: bool) -> list[Command]:
    """Calls for an empty server that Redis answers correctly. If samples come `in_order`, any series may have rules.
    Otherwise there are also deletions, but the compactions have no other use and are read only by TS.RANGE."""
    calls = draw(_setup(*_AGGREGATORS, "twa", "twa") if in_order else _setup(*_RECOMPUTED), random)
    time_ms = 0
    while len(calls) < count:
        call = list(draw(_IN_ORDER if in_order else _OUT_OF_ORDER, random))
        places = {b"TS.ADD": [2], b"TS.MADD": range(2, len(call), 3), b"TS.INCRBY": [4], b"TS.DECRBY": [4]}
        for place in places.get(call[0], ()) if in_order else ():
            time_ms += random.choice([1, 1, 1, 2])
            call[place] = b"%d" % time_ms
        if in_order and b"IGNORE" in call:  # Redis would apply it to a compaction, and then reply twice
            del call[call.index(b"IGNORE") : call.index(b"IGNORE") + 3]
        if call[0] in (b"RENAME", b"COPY") and call[1] != call[2]:
            calls.append((b"DEL", call[2]))  # Redis would keep the labels of a replaced series in its index
        calls.append(tuple(call))
    return calls


def without_sizes(reply: Typed) -> Typed:
    """Ignore the memory and the chunks in TS.INFO."""
    if not isinstance(reply, tuple):
        return reply
    fields = zip(reply[1][::2], reply[1][1::2], strict=True)
    return reply[0], [field for field in fields if field[0][1] not in (b"memoryUsage", b"chunkCount")]


def _rounded(reply: Typed) -> Typed:
    """Keep nine digits of each value, in its notation. TWA and GROUPBY add in another order than Redis."""
    if not isinstance(reply, tuple):
        return reply
    if isinstance(reply[1], list):
        return reply[0], [*map(_rounded, reply[1])]
    return (reply[0], float(b"%.9g" % float(reply[1]))) if re.match(rb"-?[0-9]", reply[1]) else reply


ALLOWANCES: Allowances = {
    b"ts.info": without_sizes,
    **dict.fromkeys(b"ts.get ts.mget ts.range ts.revrange ts.mrange ts.mrevrange".split(), _rounded),
}
