"""Pins the work of common requests, summed over all nodes, so that no feature adds to it unnoticed.

The counts omit sockets and the log store. A count that falls fails no test, so lower its limit after an
optimization. Raise one only for a stated reason.
"""

from __future__ import annotations

import sys
from itertools import count

import pytest

from redraft.common.activity import INTERVAL_SECONDS
from redraft.features.monitoring.history import History
from support.fleet import say
from support.work import balanced_fleet, counting, run

pytestmark = pytest.mark.slow

REQUESTS = {
    "GET": ["GET k%d"],
    "SET": ["SET k%d v"],
    "script": ["EVAL return(redis.call([[INCR]],KEYS[1])) 1 n%d"],
    "MULTI": ["MULTI", "SET a%d v", "SET b%d v", "EXEC"],
}
LIMITS = [  # nodes, shards, request, ms between requests; calls and bytecodes per request
    (1, 1, "GET", 1, 34, 1_400),
    (1, 1, "SET", 1, 106, 4_500),
    (1, 1, "script", 1, 165, 7_100),
    (1, 8, "SET", 1, 112, 4_750),
    (1, 8, "MULTI", 4, 701, 25_250),
    (3, 1, "SET", 2, 413, 17_250),
    (3, 1, "SET", 250, 2_514, 87_650),
    (3, 6, "GET", 1, 122, 4_200),
    (3, 6, "SET", 4, 898, 34_800),
    (3, 6, "MULTI", 15, 3_441, 128_650),
    (3, 6, "SET", 250, 3_127, 109_850),
]


def work(nodes, shards, request, gap_ms):
    fleet, numbers = balanced_fleet(nodes, shards), count()
    client, requests = fleet[1].connect(), max(6, 150 // gap_ms)

    def send(times):
        for _ in range(times):
            number = str(next(numbers))
            client.ask(*[line.replace("%d", number) for line in REQUESTS[request]])
            run(fleet)
            for _ in range(0, gap_ms, 25):
                run(fleet, min(gap_ms, 25))

    for _ in range(8):
        run(fleet, 50)
    send(requests)
    with counting() as counts:
        send(requests)
    replies = client.replies()
    assert len(replies) == 2 * requests * len(REQUESTS[request])
    assert not any(isinstance(reply, Exception) for reply in replies)
    return counts["call"] // requests, counts["opcode"] // requests


@pytest.mark.smoke
@pytest.mark.parametrize(
    ("nodes", "shards", "name", "gap_ms", "max_calls", "max_bytecodes"),
    LIMITS,
    ids=["{}x{}-{}-{}ms".format(*each) for each in LIMITS],
)
def test_a_request_stays_within_its_calls_and_bytecodes(nodes, shards, name, gap_ms, max_calls, max_bytecodes):
    calls, bytecodes = work(nodes, shards, name, gap_ms)
    assert 0 < calls <= max_calls
    if sys.version_info[:2] == (3, 14):  # each version compiles differently
        assert 0 < bytecodes <= max_bytecodes


@pytest.mark.parametrize("options", ["", "maxmemory 1gb maxmemory-policy allkeys-lru min-replicas-to-write 1"])
@pytest.mark.parametrize("is_quiesced", [False, True])
def test_shards_without_work_add_almost_nothing_to_a_second(is_quiesced, options):
    def calls(shards):
        fleet = balanced_fleet(3, shards)
        for world in fleet.worlds.values():
            world.node.timing.quiescence.idle_threshold_ticks = 10 if is_quiesced else 1000
            if options:
                assert say(fleet, world.connect(), f"CONFIG SET {options}") == [b"OK"]
        for _ in range(45):
            run(fleet, 50)
        with counting() as counts:
            for _ in range(21):
                run(fleet, 50)
        assert {each.is_quiesced for each in fleet[2].node.shards[1:]} == {is_quiesced}
        return counts["call"]

    assert calls(24) < 1.05 * calls(6)


@pytest.mark.parametrize("is_quiesced", [False, True])
def test_tracking_and_history_do_not_visit_shards_without_work(is_quiesced):
    def bytecodes(shards):
        fleet = balanced_fleet(3, shards)
        histories = [History(world.node) for world in fleet.worlds.values()]
        for world in fleet.worlds.values():
            world.node.timing.quiescence.idle_threshold_ticks = 10 if is_quiesced else 10_000
        assert say(fleet, fleet[2].connect(), "HELLO 3", "CLIENT TRACKING ON")[1] == b"OK"

        def pass_interval():
            for _ in range(INTERVAL_SECONDS * 20):
                run(fleet, 50)
            for history in histories:
                history.tick()

        pass_interval()
        pass_interval()
        with counting(("features/tracking/", "features/pubsub/", "features/monitoring/", "node/stats/")) as counts:
            pass_interval()
        assert [len(history.after(0)) for history in histories] == [3, 3, 3]
        return counts["opcode"]

    assert bytecodes(24) < 1.01 * bytecodes(6)
