"""Creating or dropping an index counts as a write, although it is logged as an internal command without keys."""

from __future__ import annotations

import pytest

from support.search import ALL_LAYOUTS, CATALOG, Caller, search_fleet

DROP = "redis.call('FT.DROPINDEX', 'shop', 'DD')"
CREATE = "return redis.call('FT.CREATE', 'new', 'SCHEMA', 'n', 'NUMERIC')"


@pytest.fixture(params=ALL_LAYOUTS)
def call(request):
    caller = Caller(search_fleet(request.param))
    caller(*CATALOG)
    return caller


def configure(call, option):
    for node in call.fleet.worlds:
        assert Caller(call.fleet, node)(f"CONFIG SET {option}") == b"OK"
    call.fleet.pass_time(1000)


@pytest.mark.slow
def test_a_script_that_has_dropped_an_index_is_not_stopped_by_the_memory_limit(call):
    configure(call, "maxmemory 1")
    assert str(call(("EVAL", CREATE, 0))).startswith("OOM")
    assert call(("EVAL", f"{DROP} {CREATE}", 0)) == b"OK"
    assert call("FT._LIST") == [b"new"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("command", ["FT.DROPINDEX shop DD", "FT.CREATE new SCHEMA n NUMERIC", ("EVAL", DROP, 0)])
def test_definitions_do_not_change_without_enough_replicas(call, command):
    configure(call, "min-replicas-to-write 5")
    assert str(call(command)).startswith("NOREPLICAS")
    assert (call("FT._LIST"), call("EXISTS item:1")) == ([b"shop"], 1)


@pytest.mark.slow
def test_a_script_that_fails_after_dropping_an_index_runs_once(call):
    once = ("REDRAFT", "ONCE", "name", "EVAL", f"{DROP} error('late')", 0)
    assert "late" in str(call(once))
    call(*CATALOG)
    assert "late" in str(call(once))
    assert call("FT._LIST") == [b"shop"]
