"""Scenarios in which a watch loses the leader that executed it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import product

from redraft.slots import key_slot
from sim.scenarios.driver import COORDINATOR, NODES, RECOVERY_NS, Driver, Request, expect
from sim.scenarios.operations import transaction


def _events(driver: Driver, tag: str) -> Iterator[Callable[[], object]]:
    """The ways to take the slot of `tag`, which is in shard 1, out of its leader's sight."""

    def break_links() -> None:
        for node in NODES[1:]:
            for connection in driver.cluster.network.between(1, node):
                connection.reset()

    driver.retain_logs()  # EXEC aborts if the entries since WATCH are compacted
    yield break_links
    yield lambda: driver.send(1, ("REDRAFT", "TRANSFER-SHARD", 1, 3))
    yield lambda: driver.send(1, ("REDRAFT", "MOVE", key_slot(tag.encode()), 2))


def _await_replies(driver: Driver, client: Request, count: int) -> None:
    driver.cluster.run_until(lambda: len(client.replies) >= count, RECOVERY_NS, "a watcher gets no reply")


def surviving_watch(driver: Driver) -> None:
    """EXEC aborts exactly if its key was written, before or after the event."""
    tag, far = driver.keys(1, 3)
    for event in _events(driver, tag):
        intact, before, after, near = (f"{{{tag}}}{name}" for name in driver.keys(1, 1, 1, 1))
        watchers = [(key, driver.send(node, ("WATCH", key))) for key, node in product((intact, before, after), NODES)]
        for _, client in watchers:
            _await_replies(driver, client, 1)
        driver.send(COORDINATOR, ("SET", before, 1), ("DEL", before)).result()
        event()
        driver.run(1000)
        driver.send(COORDINATOR, ("SET", after, 1), ("DEL", after)).result()
        for key, client in watchers:
            client.connection.send(*transaction(driver.random.choice((near, far))))
            _await_replies(driver, client, 4)
            expect(client.result() is not None, key == intact, f"whether EXEC commits after WATCH {key}")


def racing_watch(driver: Driver) -> None:
    """Transactions on private keys all commit once, at whichever step the event meets them."""
    tag, far = driver.keys(1, 3)
    for event in _events(driver, tag):
        clients = []
        for step in range(40):
            if step == 5:
                event()
            (name,) = driver.keys(1)
            keys = [f"{{{each}}}{name}" for each in (tag, far)[: driver.random.randint(1, 2)]]
            clients.append(driver.send(driver.random.choice(NODES), ("WATCH", *keys), *transaction(keys[0])))
            driver.run(driver.random.randint(0, 3))
        for client in clients:
            expect(client.result(), [1], "the reply to EXEC with unchanged keys")
        driver.cluster.settle()
