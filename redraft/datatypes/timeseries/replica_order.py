"""Orders the effects of cross-shard transactions for a Redis replica, which changes both ends of a rule at once.

A transaction's effects come shard by shard. That keeps the order for each key, which is all that a standby needs. But
TS.CREATERULE at a Redis replica must also follow the effects that preceded it at its destination, such as TS.CREATE.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from graphlib import CycleError, TopologicalSorter
from heapq import heappop, heappush

from redraft.commands.effect_calls import Calls, keys_of_effect
from redraft.datatypes.timeseries import linking


def arranged(calls: Calls, on_inexact: Callable[[str], None]) -> Calls:
    """Implements `DataType.for_redis`."""
    if _moves_linked_series(calls):
        on_inexact("a time series with a rule was renamed to another shard")
    if not (partners := _partners(calls)):
        return calls
    try:
        calls = [*_with_selects(calls, _order(calls, partners))]
    except CycleError:
        on_inexact("a transaction has replaced the source of a compaction more than once")
    if _may_end_former_link_later(calls):
        on_inexact("a compaction rule may have been created before the removal of one that forbids it")
    return calls


def _may_end_former_link_later(calls: Calls) -> bool:
    """Whether a rule is created before an effect that may be the one that ended a link of its keys. Redis would then
    refuse the rule. No TS command among the effects ends a link."""
    former_keys: set[bytes] = set()
    for argv in calls:
        if former_keys and not argv[0].upper().startswith(b"TS.") and not former_keys.isdisjoint(keys_of_effect(argv)):
            return True
        match argv:
            case [b"REDRAFT", linking.STEP, _, linking.SET_SOURCE, _, *keys]:
                former_keys.update(keys)
    return False


def _moves_linked_series(calls: Calls) -> bool:
    """Whether a series gets links after its value was stored whole. No command of Redis can give it those."""
    stored = set()
    for argv in calls:
        match argv:
            case [b"REDRAFT", b"STORE", key, *_]:
                stored.add(key)
            case [b"REDRAFT", linking.STEP, key, linking.SET_LINKS, _] if key in stored:
                if argv != linking.unlink_call(key):
                    return True
    return False


def _partners(calls: Calls) -> dict[int, int]:
    """For each rule that is created or deleted: the position of its earlier step, and that of its later one."""
    at_sources: dict[tuple[bytes, ...], list[int]] = defaultdict(list)
    at_destinations: dict[tuple[bytes, ...], list[int]] = defaultdict(list)
    for position, argv in enumerate(calls):
        match argv:
            case [b"REDRAFT", linking.STEP, source, linking.ADD_RULE, destination, *_]:
                at_sources[destination, source].append(position)
            case [b"REDRAFT", linking.STEP, _, linking.DROP_RULE, destination]:
                at_sources[destination,].append(position)
            case [b"REDRAFT", linking.STEP, destination, linking.SET_SOURCE, *sources]:
                at_destinations[destination, *sources[:1]].append(position)
    pairs = (pair for rule in at_sources for pair in zip(at_sources[rule], at_destinations[rule], strict=False))
    return {min(pair): max(pair) for pair in pairs}


def _order(calls: Calls, partners: dict[int, int]) -> list[int]:
    """The positions in their new order. The earlier step of a rule waits for the later one, and so does all that
    follows it at its key. Everything else keeps its place. Raises CycleError."""
    sorter: TopologicalSorter[int] = TopologicalSorter()
    latest: dict[bytes, int] = {}
    for position, argv in enumerate(calls):
        node, keys = partners.get(position, position), keys_of_effect(argv)
        sorter.add(node, *[latest[key] for key in keys if key in latest])
        latest.update(dict.fromkeys(keys, node))
    sorter.prepare()
    earlier_steps = {later: earlier for earlier, later in partners.items()}
    ready: list[int] = []
    order = []
    while sorter.is_active():
        for node in sorter.get_ready():
            heappush(ready, node)
        node = heappop(ready)
        order += [earlier_steps[node], node] if node in earlier_steps else [node]
        sorter.done(node)
    return order


def _with_selects(calls: Calls, order: list[int]) -> Iterator[list[bytes]]:
    """The calls in an order, each in the database that it had. The same database is selected at the end."""
    selects: list[list[bytes] | None] = []
    last = None
    for argv in calls:
        last = argv if argv[0] == b"SELECT" else last
        selects.append(last)
    selected = None
    for position in order:
        if (wanted := selects[position]) is not None and wanted != selected:
            selected = wanted
            yield wanted
        if calls[position][0] != b"SELECT":
            yield calls[position]
    if last is not None and last != selected:
        yield last
