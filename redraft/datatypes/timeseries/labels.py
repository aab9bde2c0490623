"""Label filters, and the index that finds the series of a database by their labels.

Each replica derives its own index from the database's catalog of series (`keyspace.catalog`), when a query needs it.
A write therefore only notes that its key has a new value or new labels.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec

from redraft.commands.context import Context
from redraft.datatypes.timeseries.errors import failure
from redraft.datatypes.timeseries.series import Labels, Series
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.database import Database
from redraft.slots import key_slot

MIN_INDEXED_KEYS = 500
BACKLOG_SHARES = 32
"""One attempt of a query indexes this fraction of the changed keys, or `MIN_INDEXED_KEYS` if that is more."""
UNCHANGED_COST = 1 / 8
"""The cost, in indexed keys, of finding that a series in memory still has its labels, as after a rollback."""
BUDGET_MS = 10_000
"""An index forgets its budget after this long without a query."""
_INVALID = "failed parsing labels"


class Matcher(msgspec.Struct, frozen=True, array_like=True):
    """One expression of a filter."""

    name: bytes
    values: tuple[bytes, ...] | None
    """None stands for any value."""
    is_required: bool
    """Whether a series must have such a label, or must not."""

    def matches(self, labels: Labels) -> bool:
        values = self.values
        has_label = any(name == self.name and (values is None or value in values) for name, value in labels)
        return has_label == self.is_required


def parse_filter(expressions: Sequence[bytes]) -> list[Matcher]:
    """Parse the expressions of a filter, of which one must require certain values. Raises CommandError."""
    matchers = [*map(_parse_matcher, expressions)]
    if not any(matcher.is_required and matcher.values is not None for matcher in matchers):
        raise failure("please provide at least one matcher")
    return matchers


def _parse_matcher(expression: bytes) -> Matcher:
    """As in Redis, the operator's characters separate words, and all but the first two words are ignored."""
    is_negated = b"!=" in expression
    words = re.findall(rb"[^!=]+" if is_negated else rb"[^=]+", expression)
    if b"=" not in expression or not words:
        raise failure(_INVALID)
    if len(words) == 1:
        return Matcher(words[0], None, is_required=is_negated)
    values = [words[1]]
    if b"=(" in expression:
        if len(words[1]) < 2 or not (words[1].startswith(b"(") and words[1].endswith(b")")):
            raise failure(_INVALID)
        values = words[1][1:-1].split(b",") if len(words[1]) > 2 else []
        if not all(values):
            raise failure(_INVALID)
    return Matcher(words[0], tuple(sorted(set(values))), is_required=not is_negated)


class LabelIndex:
    """The series of one database by label."""

    def __init__(self) -> None:
        self.labels: dict[bytes, Labels] = {}
        """By key, for the series that have any."""
        self._keys: dict[tuple[bytes, bytes], set[bytes]] = {}
        self._budget = 0
        self._attempted_ms = 0
        self._backlog = 0
        """The number of changed keys at the start of the last attempt, if that left any."""

    def next_budget(self, backlog: int, now_ms: int) -> int:
        """The number of keys that an attempt may index. It doubles while writes keep up with the attempts. It outlasts
        a query, because all shards must catch up in the same attempt."""
        if abs(now_ms - self._attempted_ms) > BUDGET_MS:
            self._budget = 0
        elif self._backlog and backlog >= self._backlog - self._budget // 2:
            self._budget *= 2
        self._budget = max(self._budget, MIN_INDEXED_KEYS, backlog // BACKLOG_SHARES)
        self._attempted_ms = now_ms
        self._backlog = backlog
        return self._budget

    def on_caught_up(self) -> None:
        """Record that an attempt has left no changed key."""
        self._backlog = 0

    def update(self, key: bytes, labels: Labels) -> None:
        """Replace the labels of a key."""
        for label in set(self.labels.pop(key, ())):
            self._keys[label].remove(key)
            if not self._keys[label]:
                del self._keys[label]
        for label in labels:
            self._keys.setdefault(label, set()).add(key)
        if labels:
            self.labels[key] = labels

    def find(self, matchers: list[Matcher]) -> set[bytes]:
        """The keys that match a filter. The time depends on the matcher that the fewest series satisfy."""
        keys_by_value = {
            matcher: [self._keys.get((matcher.name, value), set()) for value in matcher.values]
            for matcher in matchers
            if matcher.values is not None
        }
        required = [matcher for matcher in keys_by_value if matcher.is_required]
        narrowest = min(required, key=lambda matcher: sum(map(len, keys_by_value[matcher])))
        found = set[bytes]().union(*keys_by_value[narrowest])
        for matcher in set(matchers) - {narrowest}:
            if matcher.values is None:
                found = {key for key in found if matcher.matches(self.labels[key])}
            else:
                labelled = set[bytes]().union(*[found & keys for keys in keys_by_value[matcher]])
                found = labelled if matcher.is_required else found - labelled
        return found


def maybe_matching_keys(context: Context, matchers: list[Matcher]) -> list[bytes] | None:
    """The visible keys of the selected database that match a filter, in order. None if the index has made progress but
    is still behind. Raises ColdReadError."""
    database = context.db
    if not _catch_up(database, context.now_ms):
        return None
    keys = database.existing(sorted(database.footprint.catalog.index.find(matchers)), context.now_ms)
    hidden = context.keyspace.hidden()
    return [key for key in keys if key_slot(key) not in hidden] if hidden else keys


def _catch_up(database: Database, now_ms: int) -> bool:
    """Index some changed keys, and return whether none remain. Those that the running speculation has written are all
    indexed, because its rollback changes them again."""
    catalog = database.footprint.catalog
    if catalog.index is None:
        catalog.index = LabelIndex()
        catalog.changed = set(catalog)
    changed = catalog.changed
    index = catalog.index
    for key in changed & database.dirty if database.set_aside is not None else ():
        _index_key(database, index, key)
        changed.discard(key)
    budget = index.next_budget(len(changed), now_ms)
    while changed and budget > 0:
        key = changed.pop()
        try:
            budget -= _index_key(database, index, key)
        except BaseException:
            changed.add(key)
            raise
    if not changed:
        index.on_caught_up()
    return not changed


def _index_key(database: Database, index: LabelIndex, key: bytes) -> float:
    """Bring the index up to date for a key, and return the cost. Raises ColdReadError."""
    was_cold = type(database.stored(key)) is Cold
    labels = _labels_at(database, key)
    if labels == index.labels.get(key, ()):
        return 1 if was_cold else UNCHANGED_COST
    index.update(key, labels)
    return 1


def _labels_at(database: Database, key: bytes) -> Labels:
    try:
        value = database.peek(key) if key in database.footprint.catalog else None
    except ColdReadError as error:
        if not error.is_lost:
            raise
        return ()
    return value.header.labels if isinstance(value, Series) else ()
