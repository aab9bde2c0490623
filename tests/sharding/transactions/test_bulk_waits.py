"""Waiters that take several elements, or need a minimum, are served alike wherever their keys are."""

from __future__ import annotations

from itertools import chain
from random import Random
from typing import NamedTuple

import pytest

from redraft.levels import REDIS_8_10
from support.cross_shard import LAYOUTS, A, B, C, D, key_in, sharded_fleet
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import ShardedWorld
from support.tries import tries

A2 = key_in(0, "other")
KEYS = A, A2, B, C


@pytest.fixture(params=["one shard", *LAYOUTS])
def fleet(request):
    return Fleet(1) if request.param == "one shard" else sharded_fleet(request.param)


def send(fleet, *lines, node=1):
    client = fleet[min(node, len(fleet.worlds))].connect()
    client.ask(*lines)
    fleet.settle()
    for world in fleet.worlds.values():
        world.advance(2)  # distinct start times
    return client


def run(fleet, *lines):
    return say(fleet, fleet[1].connect(), *lines)


def test_an_exact_move_lets_smaller_needs_pass_and_keeps_its_position(fleet):
    exact = send(fleet, f"BLMOVEM {A} {B} LEFT RIGHT 0 EXACTLY 3 BULK")
    plain = send(fleet, f"BLPOP {A} 0")
    run(fleet, f"RPUSH {A} 1 2")
    assert (exact.replies(), plain.replies()) == ([], [[A.encode(), b"1"]])
    assert [send(fleet, f"LLEN {A}", node=node).replies() for node in (1, 2, 3)] == [[1]] * 3
    assert send(fleet, f"BLPOP {A} {C} 0", node=2).replies() == [[A.encode(), b"2"]]
    later = send(fleet, f"BLPOP {A} 0")
    run(fleet, f"RPUSH {A} 3 4 5 6")
    assert (exact.replies(), later.replies()) == ([[b"3", b"4", b"5"]], [[A.encode(), b"6"]])


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize(
    "growth", [f"LPUSHX {A} 0", f"LINSERT {A} AFTER 1 0", f"LMOVE {C} {A} LEFT LEFT", f"SORT {C} STORE {A}"]
)
def test_any_growth_of_the_list_wakes_an_exact_move(fleet, growth):
    run(fleet, f"RPUSH {A} 1", f"RPUSH {C} 2 3")
    exact = send(fleet, f"BLMOVEM {A} {B} LEFT LEFT 0 EXACTLY 2 OBO", node=2)
    assert exact.replies() == []
    run(fleet, growth)
    assert [*map(len, exact.replies())] == run(fleet, f"LLEN {B}") == [2]


def test_an_exact_move_that_times_out_has_taken_nothing(fleet):
    exact = send(fleet, f"BLMOVEM {A} {B} LEFT LEFT 0.3 EXACTLY 3 OBO")
    run(fleet, f"RPUSH {A} 1", f"RPUSH {A} 2")
    fleet.pass_time(300 + RAFT_TICK_MS)
    assert exact.replies() == [None]
    assert run(fleet, f"RPUSH {A} 3", f"LLEN {A}", f"EXISTS {B}") == [3, 3, 0]


@pytest.mark.parametrize("target", [A2, B])
def test_an_exact_move_survives_the_loss_of_the_leader(target):
    fleet = sharded_fleet()
    run(fleet, f"RPUSH {A} 1")
    exact = send(fleet, f"BLMOVEM {A} {target} LEFT RIGHT 0 EXACTLY 2 BULK", node=2)
    fleet.kill(1)
    fleet.pass_time(3 * fleet[2].settings.election_timeout)
    assert exact.replies() == []
    send(fleet, f"RPUSH {A} 2 3", node=3)
    assert exact.replies() == [[b"1", b"2"]]


def test_the_permissions_are_those_of_the_older_commands(fleet):
    client = fleet[1].connect()
    say(fleet, client, f"ACL SETUSER app on nopass +@list +@read ~{A} %R~{B}", "AUTH app x")
    allowed = f"LMOVEM {A} {A} LEFT LEFT", f"SUNIONCARD 2 {A} {B}", "CLUSTERSCAN 0-{x}-0"
    denied = f"BLMOVEM {A} {B} LEFT LEFT 0", f"SDIFFCARD 2 {A} {C}", f"XREAD MAXSIZE 9 STREAMS {A} {C} 0 0"
    assert say(fleet, client, *allowed) == [None, 0, [b"0", []]]
    assert [str(each).split()[0] for each in say(fleet, client, *denied)] == ["NOPERM"] * 3


def test_limited_readers_leave_the_other_streams_to_their_group(fleet):
    run(fleet, *[f"XGROUP CREATE {key} g $ MKSTREAM" for key in (A, B)])
    readers = [send(fleet, f"XREADGROUP GROUP g {name} MAXCOUNT 1 BLOCK 0 STREAMS {A} {B} > >") for name in "cde"]
    run(fleet, "MULTI", f"XADD {A} 1 f v", f"XADD {B} 2 f v", "EXEC")
    found = [[entries[0][0] for reply in reader.replies() for _, entries in reply] for reader in readers]
    assert found == [[b"1-0"], [b"2-0"], []]


class Wait(NamedTuple):
    """A waiter in the model. It pops on the left and pushes on the right."""

    client: object
    source: str
    target: str | None
    least: int
    most: int


def serve(lists, waits):
    """Serve each list's first waiter for which it is long enough, until there is none. Returns their elements."""
    served = {}
    while wait := next((each for each in waits if len(lists[each.source]) >= each.least), None):
        waits.remove(wait)
        served[wait.client] = block = lists[wait.source][: wait.most]
        del lists[wait.source][: wait.most]
        if wait.target is not None:
            lists[wait.target] += block
    return served


def draw_wait(fleet, random):
    source, target = random.choice([A, A, A2]), random.choice([B, C, f"{{{A}}}done", f"{{{A2}}}done"])
    count = random.randint(1, 4)
    line, *demand = random.choice(
        [
            *[(f"BLMOVEM {source} {target} LEFT RIGHT 0 EXACTLY {count} BULK", target, count, count)] * 3,
            (f"BLMOVEM {source} {target} LEFT RIGHT 0 COUNT {count} OBO", target, 1, count),
            (f"BLMPOP 0 2 {source} {{{B}}}none LEFT", None, 1, 1),
            (f"BLMPOP 0 1 {source} LEFT COUNT 2", None, 1, 2),
        ]
    )
    return [
        Wait(send(fleet, line, node=node), source, *demand) for node in [random.randint(1, 3)] * random.randint(1, 2)
    ]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("seed", range(tries(3)))
def test_random_waiters_get_what_a_model_gives_them(fleet, seed):
    random = Random(seed)
    lists = {key: [] for key in (*KEYS, f"{{{A}}}done", f"{{{A2}}}done")}
    waits = []
    for step in range(50):
        key, choice = random.choice([A, A, A2]), random.random()
        if choice < 0.4:
            waits += draw_wait(fleet, random)
        elif choice < 0.85:
            elements = [b"%d.%d" % (step, number) for number in range(random.choice([1, 1, 2, 3, 9]))]
            lists[key] += elements
            run(fleet, f"RPUSH {key} {b' '.join(elements).decode()}")
        elif choice < 0.93:
            del lists[key][-1:]
            run(fleet, f"RPOP {key}")
        elif waits:
            waits.pop(random.randrange(len(waits))).client.hang_up()
            fleet.settle()
        replies = {wait: wait.client.replies() for wait in waits}
        got = {wait.client: each[0] if wait.target else each[0][1] for wait, each in replies.items() if each}
        assert got == serve(lists, waits), step
        for name, elements in lists.items():
            assert sorted(run(fleet, f"LRANGE {name} 0 -1")[0]) == sorted(elements), step


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("seed", range(tries(3)))
def test_racing_waiters_lose_no_element_and_miss_no_wakeup(fleet, seed, caplog):
    random = Random(seed)
    sources, targets = [A, A2, B], [C, *[f"{{{A}}}{number}" for number in range(12)]]
    waits, pushed, popped = [], [], []
    for step in range(120):
        client = fleet[random.randint(1, len(fleet.worlds))].connect()
        source, count = random.choice([A, *sources]), random.randint(1, 4)
        target, choice = random.choice(sources * 2 + targets), random.random()
        elements = [f"{step}.{number}" for number in range(count)]
        push = f"RPUSH {source} {' '.join(elements)}"
        if choice < 0.35:
            client.ask(f"BLMOVEM {source} {target} LEFT RIGHT 0 EXACTLY {count} BULK")
            waits.append(Wait(client, source, target, count, count))
        elif choice < 0.5:
            client.ask(f"BLPOP {source} {random.choice([source, D])} 0")
            waits.append(Wait(client, source, None, 1, 1))
        elif choice < 0.6:
            client.ask(f"LMOVEM {source} {target} RIGHT LEFT COUNT {count} OBO")
        else:
            client.ask(*random.choice([[push], ["MULTI", push, f"LLEN {C}", "EXEC"]]))
            pushed += elements
        for _ in range(random.choice([0, 0, 1, 3, 10])):
            fleet.tick_all()
    fleet.pass_time(3 * RAFT_TICK_MS)  # a coordinator may delay a batch briefly
    lists = {key: run(fleet, f"LRANGE {key} 0 -1")[0] for key in sources + targets}
    for wait in waits:
        replies = wait.client.replies()
        if not replies:
            assert len(lists[wait.source]) < wait.least
        elif wait.target is None:
            popped.append(replies[0][1])
        else:
            assert len(replies[0]) == wait.least
    assert sorted(chain(popped, *lists.values())) == sorted(map(str.encode, pushed))
    assert not [each for each in caplog.records if each.levelname == "ERROR"]


class BeforeStreamLimits(ShardedWorld):
    def _open(self):
        self.level = REDIS_8_10 - 1
        super()._open()


def test_a_limited_read_that_would_block_across_shards_is_refused_until_all_nodes_are_upgraded():
    fleet = Fleet(1, world=BeforeStreamLimits)
    fleet.pass_time(3000)
    (reply,) = run(fleet, "XREAD MAXCOUNT 1 BLOCK 0 STREAMS a b 0 0")
    assert str(reply).endswith("[LEVEL_TOO_LOW]")
    assert b"blocked_clients:0" in run(fleet, "INFO clients")[0]
