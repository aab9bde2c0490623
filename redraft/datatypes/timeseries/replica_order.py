"""Orders the effects of cross-shard transactions for a Redis replica, which changes both ends of a rule at once.

A transaction's effects come shard by shard. That keeps the order for each key, which is all that a standby needs. But
TS.CREATERULE at a Redis replica must also follow the effects that preceded it at its destination, such as TS.CREATE.
The same holds for a write that changes a compaction. So the steps that Redis performs at once form a *group*, which
waits for its last step.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from graphlib import CycleError, TopologicalSorter
from heapq import heappop, heappush

from redraft.commands.effect_calls import Calls, keys_of_effect
from redraft.datatypes.timeseries import linking
from redraft.datatypes.timeseries.series import Series
from redraft.values import codec


def arranged(calls: Calls, on_inexact: Callable[[str], None]) -> Calls:
    """Implements `DataType.order_for_redis`."""
    if _stores_linked_series(calls):
        on_inexact("a time series with a rule was restored, or renamed to another shard")
    if any(argv[:2] == [b"REDRAFT", linking.STEP] and argv[3] == linking.INEXACT for argv in calls):
        on_inexact("samples of a time series were imported or changed, and Redis's rules would treat them differently")
    if groups := [*_rule_groups(calls), *_compaction_groups(calls)]:
        try:
            calls = [*_with_selects(calls, _order(calls, groups))]
        except CycleError:
            on_inexact("a transaction has changed compactions in an order that Redis cannot repeat")
    if _may_end_former_link_later(calls):
        on_inexact("a write may have relied on the end of a compaction rule that a later command removes")
    return calls


def _may_end_former_link_later(calls: Calls) -> bool:
    """Whether a step relies on the end of a link, and precedes an effect that may be the one that ended it. Redis would
    then refuse a new rule, or still follow the old one."""
    former_keys: set[bytes] = set()
    for argv in calls:
        if former_keys and _may_end_link(argv) and not former_keys.isdisjoint(keys_of_effect(argv)):
            return True
        match argv:
            case [b"REDRAFT", linking.STEP, _, linking.SET_SOURCE, _, *keys]:
                former_keys.update(keys)
            case [b"REDRAFT", linking.STEP, _, linking.FORGET_RULE, destination]:
                former_keys.add(destination)
    return False


def _may_end_link(argv: list[bytes]) -> bool:
    """Whether an effect may end a link of its keys. The TS commands that do are recorded as steps."""
    match argv:
        case [b"REDRAFT", linking.STEP, _, linking.SET_SOURCE, *sources]:
            return not sources
        case [b"REDRAFT", linking.STEP, _, operation, *_]:
            keeps_links = operation in (linking.ADD_RULE, linking.CAUSED, linking.INEXACT, *linking.COMPACTIONS)
            return not (keeps_links or operation.startswith(b"TS."))
    return not argv[0].upper().startswith(b"TS.")


def _stores_linked_series(calls: Calls) -> bool:
    """Whether a series with links is stored whole. No command of Redis does that."""
    stored = set()
    for argv in calls:
        match argv:
            case [b"REDRAFT", b"STORE", key, record, *_] if _keeps_links(key, record):
                return True
            case [b"REDRAFT", b"STORE", key, *_]:
                stored.add(key)
            case [b"REDRAFT", linking.STEP, key, linking.SET_LINKS, _] if key in stored:
                if argv != linking.unlink_call(key):
                    return True
    return False


def _keeps_links(key: bytes, record: bytes) -> bool:
    """Whether a record has a series whose links are valid at a key."""
    if not record or record[0] & codec.TYPE_MASK != Series.tag:
        return False
    series, _ = codec.decode(record)
    return isinstance(series, Series) and series.header.key == key and series.has_links()


def _compaction_groups(calls: Calls) -> Iterator[list[int]]:
    """For each write that changes compactions: its position, that of its `CAUSED`, and those of their steps."""
    steps: dict[bytes, deque[int]] = defaultdict(deque)
    causes: dict[int, list[bytes]] = {}
    for position, argv in enumerate(calls):
        match argv:
            case [b"REDRAFT", linking.STEP, _, linking.CAUSED, *fingerprints]:
                causes[position] = fingerprints
            case [b"REDRAFT", linking.STEP, _, operation, *_] if operation in linking.COMPACTIONS:
                steps[b"%d" % linking.fingerprint(argv)].append(position)
    for position, fingerprints in causes.items():
        # A step is not recorded if its rule has ended.
        found = [steps[fingerprint].popleft() for fingerprint in fingerprints if steps[fingerprint]]
        yield sorted([position - 1, position, *found])


def _rule_groups(calls: Calls) -> list[list[int]]:
    """For each rule that is created or deleted: the positions of its two steps."""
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
    return [sorted(pair) for pair in pairs]


def _order(calls: Calls, groups: list[list[int]]) -> list[int]:
    """The positions in their new order. The earlier steps of a group wait for its last one, and so does all that
    follows them at their keys. Everything else keeps its place. Raises CycleError."""
    by_last = {group[-1]: group for group in groups}
    last_of = {position: group[-1] for group in groups for position in group}
    sorter: TopologicalSorter[int] = TopologicalSorter()
    latest: dict[bytes, int] = {}
    for position, argv in enumerate(calls):
        node = last_of.get(position, position)
        keys = keys_of_effect(argv)
        sorter.add(node, *[latest[key] for key in keys if latest.get(key, node) != node])
        latest.update(dict.fromkeys(keys, node))
    sorter.prepare()
    ready: list[int] = []
    order = []
    while sorter.is_active():
        for node in sorter.get_ready():
            heappush(ready, node)
        node = heappop(ready)
        order += by_last.get(node, [node])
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
