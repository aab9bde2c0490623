"""Random commands for the filters and sketches. Their values are tiny, so that they fill up, grow and collide."""

from __future__ import annotations

from hypothesis import strategies as st

from oracle.commands import Command, words


def _of(text: str) -> st.SearchStrategy[bytes]:
    return st.sampled_from(text.encode().split())


def _mostly(usual: str, odd: str) -> st.SearchStrategy[bytes]:
    return st.sampled_from(usual.encode().split() * 12 + odd.encode().split())


def _joined(*parts: st.SearchStrategy[Command]) -> st.SearchStrategy[Command]:
    return st.tuples(*parts).map(lambda drawn: tuple(word for part in drawn for word in part))


def _some(part: st.SearchStrategy[Command], least: int = 1) -> st.SearchStrategy[Command]:
    return st.lists(part, min_size=least, max_size=least + 4).map(lambda drawn: sum(drawn, ()))


def _keys(prefix: str) -> st.SearchStrategy[bytes]:
    return _mostly(f"{prefix}1 {prefix}2 {prefix}3", "a bf1 cf1 cms1")


item = st.sampled_from([b"", *(b"%d" % number * (1 + number % 11) for number in range(150))])
_items = _some(words(item))
_cursor = _of("0 0 1 2 3 9 17 25 1000 -1 x")
_chunk = _of("a ab abcdefgh")

_bf = _keys("bf")
_rate, _capacity = _mostly("0.001 0.1 0.5", "0 1 x 1e-30"), _mostly("1 2 5 40", "0 x 1073741825")
_expansion = words("EXPANSION", _mostly("1 2 3", "0 -1 x 32769"))
_bloom_option = st.one_of(_expansion, _expansion, words("NONSCALING"), words(_of("EXPANSION x")))
_insert_option = st.one_of(_bloom_option, words("CAPACITY", _capacity), words("ERROR", _rate), words("NOCREATE"))
bloom: st.SearchStrategy[Command] = st.one_of(
    words("BF.RESERVE", _bf, _rate, _capacity), _joined(words("BF.RESERVE", _bf, _rate, _capacity), _bloom_option),
    _joined(words("BF.RESERVE", _bf, _rate, _capacity), _some(_bloom_option)),
    _joined(words("BF.INSERT", _bf), _some(_insert_option, 0), words("ITEMS"), _items),
    _joined(words("BF.INSERT", _bf, "CAPACITY", _capacity, "ITEMS"), _items),
    words("BF.ADD", _bf, item), _joined(words("BF.MADD", _bf), _items), words("BF.EXISTS", _bf, item),
    _joined(words("BF.MEXISTS", _bf), _items), words("BF.CARD", _bf), words("BF.INFO", _bf), words("BF.DEBUG", _bf),
    words("BF.INFO", _bf, _of("capacity SIZE filters items expansion x")), words("BF.SCANDUMP", _bf, _cursor),
    words("BF.LOADCHUNK", _bf, _cursor, _chunk),
)  # fmt: skip

_cf = _keys("cf")
_slots = _mostly("4 6 8 20", "3 x 1073741825")
_cuckoo_option = st.one_of(
    words("BUCKETSIZE", _mostly("1 2 3", "0 256 x")), words("MAXITERATIONS", _mostly("1 5 50", "0 65536 x")),
    words("EXPANSION", _mostly("0 1 2", "3 -1 x")),
)  # fmt: skip
_cuckoo_insert = words(_of("CF.INSERT CF.INSERTNX"), _cf)
cuckoo: st.SearchStrategy[Command] = st.one_of(
    _joined(words("CF.RESERVE", _cf, _slots), _some(_cuckoo_option, 0)),
    _joined(words("CF.RESERVE", _cf, _slots), _some(_cuckoo_option, 0)),
    _joined(_cuckoo_insert, words("CAPACITY", _slots, "ITEMS"), _items),
    _joined(_cuckoo_insert, words("NOCREATE", "ITEMS"), _items), _joined(_cuckoo_insert, _items),
    words(_of("CF.ADD CF.ADDNX"), _cf, item), words("CF.DEL", _cf, item), words("CF.DEL", _cf, item),
    words("CF.DEL", _cf, item), words(_of("CF.EXISTS CF.COUNT"), _cf, item), _joined(words("CF.MEXISTS", _cf), _items),
    words(_of("CF.INFO CF.DEBUG CF.COMPACT"), _cf), words("CF.SCANDUMP", _cf, _of("0 0 1 -1 1000000 x")),
)  # fmt: skip

_cms = _keys("cms")
_weight = _mostly("0 1 2", "-1 x 4294967296")
count_min: st.SearchStrategy[Command] = st.one_of(
    words("CMS.INITBYDIM", _cms, _mostly("7", "0 x 1 2000"), _mostly("3", "0 x 1")),
    words("CMS.INITBYPROB", _cms, _mostly("0.3", "0 1 x 0.01"), _mostly("0.125", "0 1 x 0.01 1e-300")),
    _joined(words("CMS.INCRBY", _cms), _some(words(item, _mostly("0 1 1 5 1000", "-1 x 4294967290")))),
    _joined(words("CMS.QUERY", _cms), _items), words("CMS.INFO", _cms), words("CMS.INCRBY", _cms, item, "1", item),
    words("CMS.MERGE", _cms, _mostly("2", "0 1 3 x"), _cms, _cms),
    words("CMS.MERGE", _cms, _mostly("2", "1 3"), _cms, _cms, "WEIGHTS", _weight, _weight),
)  # fmt: skip

_topk = _keys("topk")
_frequent = st.one_of(item, _of("a b c dd"))


def _top_k(decay: st.SearchStrategy[bytes]) -> st.SearchStrategy[Command]:
    return st.one_of(
        words("TOPK.RESERVE", _topk, _mostly("1 2 3 6", "0 x"), _mostly("1 4 50", "0"), _mostly("1 3", "0"), decay),
        _joined(words("TOPK.ADD", _topk), _some(words(_frequent))),
        _joined(words("TOPK.INCRBY", _topk), _some(words(_frequent, _of("1 2 3 300 100000")))),
        words("TOPK.INCRBY", _topk, _frequent, "1", item, _of("0 -1 x 100001")),
        _joined(words(_of("TOPK.QUERY TOPK.COUNT"), _topk), _some(words(_frequent))),
        words(_of("TOPK.LIST TOPK.INFO"), _topk), words("TOPK.LIST", _topk, _mostly("WITHCOUNT", "x")),
    )  # fmt: skip


certain_top_k = _top_k(_mostly("1 1e-300", "0 1.5 x"))
"""With these decays, a count is lowered always or never, so Redis's replies are not random."""

_td = _keys("td")
_value = st.integers(-(10**9), 10**9).map(lambda number: b"%r" % (number / 10**6))
"""These are rarely equal. Redis merges equal means in an unspecified order."""
_question = st.one_of(_value, _of("0 1 -1 inf -inf x"))
_fraction = _mostly("0 0.01 0.1 0.25 0.5 0.77 0.9 0.999 1", "-1 2 x")
_compression = words("COMPRESSION", _mostly("2 5 100", "0 x"))
_merge_option = st.one_of(_compression, words("OVERRIDE"))
t_digest_writes: st.SearchStrategy[Command] = st.one_of(
    _joined(words("TDIGEST.CREATE", _td), _compression), words(_mostly("TDIGEST.CREATE", "TDIGEST.RESET"), _td),
    *[_joined(words("TDIGEST.ADD", _td), _some(words(_value), 5))] * 4, words("TDIGEST.ADD", _td, _question, _question),
    _joined(words("TDIGEST.MERGE", _td, _mostly("2", "0 1 3 x"), _td, _td), _some(_merge_option, 0)),
)  # fmt: skip
t_digest_reads: st.SearchStrategy[Command] = st.one_of(
    words(_of("TDIGEST.MIN TDIGEST.MAX"), _td), _joined(words("TDIGEST.QUANTILE", _td), _some(words(_fraction))),
    _joined(words(_of("TDIGEST.CDF TDIGEST.RANK TDIGEST.REVRANK"), _td), _some(words(_question))),
    _joined(words(_of("TDIGEST.BYRANK TDIGEST.BYREVRANK"), _td), _some(words(_mostly("0 1 2 5 20 90", "-1 x")))),
    words("TDIGEST.TRIMMED_MEAN", _td, _fraction, _fraction),
)  # fmt: skip

_deletions = words("DEL", st.one_of(_bf, _cf, _cms, _topk, _td))
command: st.SearchStrategy[Command] = st.one_of(
    bloom, cuckoo, count_min, _top_k(_of("0.5 0.9 1")), t_digest_writes, t_digest_reads,
    words(_of("TDIGEST.INFO TDIGEST.RESET"), _td), words("CF.LOADCHUNK", _cf, _cursor, _chunk), _deletions,
)  # fmt: skip
