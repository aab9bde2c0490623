"""Scenarios in which operations on healthy shards and free keys must complete, soon and without an error."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import product
from typing import Any

from sim.checkers.backup_cuts import check_cut
from sim.checkers.invariants import require
from sim.machines.events import MS
from sim.scenarios.driver import (
    COMMITTED,
    COORDINATOR,
    GRANTED,
    NODES,
    PREPARED,
    PROMPT_NS,
    RECOVERY_NS,
    SHARDS,
    TIMEOUT_NS,
    Driver,
    expect,
)
from sim.scenarios.operations import KEYED, pipeline, script, transaction, undeclared, whole_shards
from sim.workloads.scripted_client import Command
from sim.workloads.transaction_round import in_multi

STEPS = (("Lock", COORDINATOR, 2), GRANTED, PREPARED, ("Vote", 2, COORDINATOR), COMMITTED)
Kind = Callable[..., list[Command]]
KINDS: tuple[Kind, ...] = (
    pipeline,
    transaction,
    script,
    lambda *keys: [("MGET", *keys)],
    lambda *keys: [("BLPOP", *keys, 0.01)],
    lambda *keys: [("WATCH", *keys), *transaction(*keys)],
    undeclared,
)


def _probe(
    driver: Driver,
    nodes: Sequence[int],
    shards: Sequence[int],
    locked: list[str],
) -> None:
    """Run each kind of operation on new keys of healthy shards. It arrives together with another client's, which uses
    any shards and may need a locked key."""
    random, requests = driver.random, []
    for kind in KINDS:
        node, count = random.choice(nodes), random.choice((1, 2, 2))
        driver.send(node, *kind(*random.sample([*driver.keys(*SHARDS), *locked], count)))
        requests.append(driver.send(node, *kind(*driver.keys(*random.sample(shards, count)))))
    cluster = driver.cluster
    end_ns = cluster.events.now_ns + PROMPT_NS
    for request in requests:
        request.result(end_ns - cluster.events.now_ns)


def _check_whole(driver: Driver, keys: list[str], within_ns: int = PROMPT_NS) -> None:
    values = driver.send(3, ("MGET", *keys)).result(within_ns)
    require(values in ([None, None], [b"1", b"1"]), f"a transaction is not applied once or not at all: {values}")


def failed_node(driver: Driver) -> None:
    """A participant or coordinator is killed, paused or stalled at some step. With one replica, its shard is lost."""
    random, keys, locked = driver.random, driver.keys(1, 2), driver.keys(1, 2)
    victim = driver.machines[random.choice((2, 2, 1, COORDINATOR))]
    pause_clients = partial(driver.send, victim.number, ("CLIENT", "PAUSE", 7000, "WRITE"))
    fault: Callable[[], Any] = random.choice((victim.kill, victim.pause, victim.stall, pause_clients))
    driver.send(COORDINATOR, *random.choice((pipeline, transaction, script))(*keys, *locked))
    driver.at(random.choice(STEPS), lambda: driver.cluster.events.after(0, lambda _: fault()))
    nodes, shards = ([each for each in numbers if each != victim.number] for numbers in (NODES, SHARDS))
    for pause_ms in 1, 500, 1000, 1500, 3000:
        driver.run(pause_ms)
        _probe(driver, nodes, shards, locked)
    if not (driver.cluster.copies or victim.stalled or victim.running):  # another replica leads by now
        _probe(driver, nodes, SHARDS, locked)
        _check_whole(driver, keys)


def broken_link(driver: Driver) -> None:
    """The link between two participants fails for good, while one of them coordinates a transaction."""
    random, keys, locked = driver.random, driver.keys(1, 2), driver.keys(1, 2)
    driver.send(1, *transaction(*keys, *locked))
    step = random.choice((("Submit PREPARE", 1, 2), ("Vote", 2, 1), ("Decide", 1, 2)))
    driver.at(step, partial(random.choice((driver.cluster.cut, driver.disconnect)), 1, 2))
    for pause_ms in 1, 1000, 1500:
        driver.run(pause_ms)
        _probe(driver, (3, COORDINATOR), SHARDS, locked)
        _probe(driver, (1, 3), (1, 3), locked)
    _check_whole(driver, keys, TIMEOUT_NS)  # a retry may hold one key while it waits for the silent shard


def blocked_request(driver: Driver) -> None:
    """An operation that waits for a transaction in doubt does not keep others from its remaining keys."""
    lost, in_doubt, beside, elsewhere = driver.keys(2, 3, 3, 1)
    driver.send(COORDINATOR, *transaction(lost, in_doubt))
    with driver.holding(PREPARED):
        driver.machines[2].kill()
    driver.run(1300)
    for kind in transaction, script, whole_shards:
        driver.send(driver.random.choice((1, 3, COORDINATOR)), *kind(elsewhere, in_doubt, beside))
        driver.run(30)
        for node, keys in product((1, 3, COORDINATOR), ([beside], [elsewhere], [beside, elsewhere])):
            driver.send(node, *driver.random.choice(KEYED)(*keys)).result(PROMPT_NS)
    reply = driver.send(3, ("INCR", in_doubt)).wait()
    expect(str(reply).split()[0], "CLUSTERDOWN", "a write to a key in doubt")


def stalled_holder(driver: Driver) -> None:
    """A stalled or paused node holds up another node's shard for about an election timeout, unless it is prepared."""
    for node, kind in product((COORDINATOR, 2), (script, whole_shards)):
        victim, keys = driver.machines[node], driver.keys(1, 2)
        holder = driver.send(COORDINATOR, *kind(*keys))
        driver.at(GRANTED if node == COORDINATOR else STEPS[0], driver.random.choice((victim.stall, victim.pause)))
        driver.run(20)
        driver.send(driver.random.choice((1, 3)), ("INCR", keys[0])).result(TIMEOUT_NS)
        victim.resume()
        holder.result()
        expect(driver.call(3, "MGET", *keys), [b"2", b"1"], "an update is lost")
        driver.place_leaders()


def hot_keys(driver: Driver) -> None:
    """All nodes want the same keys at once, and each leader gets its own shard first. None may deadlock or starve."""
    random, keys = driver.random, driver.keys(*SHARDS)
    kinds = [(each,) for each in (*KEYED, whole_shards)] + [(*KEYED, whole_shards)]
    for choices in kinds:
        for request in [driver.send(node, *random.choice(choices)(*random.sample(keys, 3))) for node in NODES * 2]:
            request.result(PROMPT_NS)
    expect(driver.call(3, "MGET", *keys), [b"%d" % (2 * len(NODES) * len(kinds))] * 3, "an update is lost")


def contended_cuts(driver: Driver) -> None:
    """One or two cuts meet transactions that have only some of their locks. None may wait for a timeout."""
    random, keys, rounds = driver.random, driver.keys(*SHARDS), 12
    for _ in range(rounds):
        nodes, count = random.sample(NODES, len(NODES)), random.randint(1, 2)
        cuts = [driver.send(node, ("REDRAFT", "CUT")) for node in nodes[:count]]
        writes = [driver.send(node, *random.choice((*KEYED, whole_shards))(*keys)) for node in nodes[2:]]
        writes += [driver.send(shard, ("INCR", key)) for shard, key in zip(SHARDS, keys, strict=True)]
        for cut in cuts:
            check_cut(driver.cluster.invariants.transactions.steps, dict(cut.result(PROMPT_NS)[1]))
        for request in writes:
            request.result(PROMPT_NS)
    expect(driver.call(3, "MGET", *keys), [b"%d" % (3 * rounds)] * 3, "a preempted update is lost")


def whole_shard_first(driver: Driver) -> None:
    """A request for a whole shard does not wait for the queue of a busy key. A second one does, or a series of them
    would starve it."""
    first, second, third = driver.keys(*SHARDS)
    shard, cut = driver.machines[1].node.shards[0].shard, [("REDRAFT", "CUT")]

    def index_of(value: bytes | None) -> int:
        driver.cluster.run_until(
            lambda: shard.keyspace.database(0).peek(first.encode()) == value, PROMPT_NS, "a write is late"
        )
        return shard.applied.index

    requests = [driver.send(COORDINATOR, ("MSET", first, 1, second, 1))]
    with driver.holding(PREPARED):
        for node, commands in (
            (3, in_multi([("GET", first), ("INCR", third)])),
            (1, [("DEL", first)]),
            (2, cut),
            (1, cut),
        ):
            requests.append(driver.send(node, *commands))
            driver.run(30)
    set_at, deleted_at = index_of(b"1"), index_of(None)
    earlier, later = (dict(each[1])[1] for each in [request.result(PROMPT_NS) for request in requests][-2:])
    expect(earlier, set_at, "a cut waits behind other requests")
    require(later >= deleted_at, "a second cut overtakes a waiting write")

    size = driver.call(2, "DBSIZE")
    requests = [driver.send(COORDINATOR, ("MSET", first, 1, second, 2))]
    with driver.holding(PREPARED):
        for node, command in (1, ("DEL", first)), (2, ("DBSIZE",)):
            requests.append(driver.send(node, command))
            driver.run(30)
    expect([each.result(PROMPT_NS) for each in requests][1:], [1, size + 1], "DBSIZE waits behind another request")


def whole_shard_preempts(driver: Driver) -> None:
    """DBSIZE, and the writes behind it, do not wait for a transaction that still lacks a lock in another shard.
    The transaction gives way again only after a while."""
    first, second, other = driver.keys(1, 2, 1)
    driver.run(50)  # no earlier decision may be on the link
    holder = driver.send(COORDINATOR, *transaction(first, second))
    with driver.holding(("Lock", COORDINATOR, 2)):
        for request in driver.send(3, ("DBSIZE",)), driver.send(1, ("INCR", other)):
            request.result(PROMPT_NS)
        driver.run(20)  # the transaction has its first lock again
        for request in driver.send(3, ("DBSIZE",)), driver.send(1, ("INCR", other)):
            request.result(driver.cluster.settings["election_timeout"] * MS * 4 // 5)
    expect(holder.result(), [1, 1], "a preempted update is lost")

    driver.cluster.network.slow = {(2, COORDINATOR): 10 * MS}
    holder, deadline_ns = (
        driver.send(COORDINATOR, *transaction(first, second)),
        driver.cluster.events.now_ns + PROMPT_NS,
    )
    while not holder.is_done():
        require(driver.cluster.events.now_ns < deadline_ns, "a series of DBSIZE calls starves a transaction")
        driver.call(1, "DBSIZE")
    expect(holder.result(), [2, 2], "a preempted update is lost")


def turn_without_lease(driver: Driver) -> None:
    """A command keeps its place in the lock queue while its leader confirms its leadership over slow links."""
    first, second, third = driver.keys(*SHARDS)
    locks = driver.machines[1].node.shards[0].locks
    driver.call(1, "CONFIG", "SET", "max-clock-drift", driver.cluster.settings["election_timeout"])
    driver.run(TIMEOUT_NS // MS)
    driver.cluster.network.slow = {(1, node): 400 * MS for node in NODES[1:]}
    driver.run(TIMEOUT_NS // MS)
    holder = driver.send(1, ("MSET", first, 1, second, 1))
    with driver.holding(("Granted", 2, 1)):
        command = driver.send(1, ("INCR", first))
        driver.cluster.run_until(lambda: bool(locks.contended), TIMEOUT_NS, "no turn")
        later = driver.send(3, *in_multi([("INCRBY", first, 10), ("DEL", third)]))
        driver.run(50)
    driver.cluster.run_until(
        lambda: any(getattr(each, "ready_ticks", None) == 0 for each in locks._queue), RECOVERY_NS, "no turn is ready"
    )
    whole = driver.send(1, *whole_shards(first))
    expect(command.result(), 2, "a later transaction overtakes a command")
    for request in holder, later, whole:
        request.result()
    expect(driver.call(1, "GET", first), b"13", "an update is lost")
