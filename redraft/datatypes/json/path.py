"""Evaluates JSONPath queries as RFC 9535 defines them. `path_syntax` builds them from text."""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property, lru_cache
from itertools import islice
from typing import Any, NamedTuple

from redraft.datatypes.json.document import Location
from redraft.datatypes.json.text import CONTAINERS, NUMBERS, OBJECTS, TYPE_NAMES, Json, are_equal, encode
from redraft.errors import CommandError

FREE_STEPS, STEPS_PER_BYTE, MAX_STEPS = 2000, 16, 10_000_000
"""A query may visit this many values, and more in a large document."""
TOO_COMPLEX = "ERR the JSON path visits too many values"
MAX_MATCHES = 1_000_000
"""The limit for each segment. A match takes about 100 bytes, and a union can repeat it."""
MAX_PATTERNS = 16
BYTES_PER_STEP = 64
MAX_REPETITIONS = 1000
"""RE2's limit, also for the product of nested counts."""
_REPETITIONS = re.compile(r"(\)?)\{(?:[0-9]{1,4},)?([0-9]{1,4}),?\}").findall
NOTHING: Json = object()
"""The result of a filter's query that has no single match."""

type Match = tuple[Json, Any, str | int]
"""A value, the match of its parent (None for the root), and its name or index there."""


class Walk:
    """One evaluation."""

    __slots__ = ("_max_steps", "patterns", "root", "steps")

    def __init__(self, root: Json, text_bytes: int) -> None:
        self.root, self._max_steps = root, min(MAX_STEPS, FREE_STEPS + STEPS_PER_BYTE * text_bytes)
        self.steps = 0
        self.patterns: set[str] = set()

    def charge(self, steps: int) -> None:
        """Raise CommandError if the evaluation cannot afford more steps."""
        self.steps += steps
        if self.steps > self._max_steps:
            raise CommandError(TOO_COMPLEX)


type Term = Callable[[Walk, Json], Json]
"""A part of a filter. Takes the current value."""
type Selector = str | int | slice | Term | None
"""A name, an index, a slice, a filter, or None for a wildcard."""


class PathSegment(NamedTuple):
    """Selects children of each match so far, or with `descends` also those of all its descendants."""

    selectors: tuple[Selector, ...]
    descends: bool = False

    @property
    def is_singular(self) -> bool:
        return len(self.selectors) == 1 and not self.descends and isinstance(self.selectors[0], (str, int))


@dataclass(frozen=True)
class Path:
    """A parsed path."""

    segments: tuple[PathSegment, ...]
    is_legacy: bool = False
    """Whether it was written without `$`, which changes the replies of commands."""

    @property
    def is_singular(self) -> bool:
        """Whether it has at most one match in any document."""
        return all(each.is_singular for each in self.segments)

    @cached_property
    def keys(self) -> tuple[Any, ...] | None:
        """The names and indexes of a singular path."""
        return tuple(each.selectors[0] for each in self.segments) if self.is_singular else None

    def find(self, root: Json, text_bytes: int) -> list[Match]:
        """The matches in a document of this size. Raises CommandError."""
        return select(Walk(root, text_bytes), self.segments, root)


def location_of(match: Match) -> Location:
    """Where a match is."""
    keys = []
    while match[1] is not None:
        keys.append(match[2])
        match = match[1]
    return tuple(reversed(keys))


def select(walk: Walk, segments: Iterable[PathSegment], start: Json) -> list[Match]:
    """The matches of segments, starting from a value."""
    matches: list[Match] = [(start, None, 0)]
    for selectors, descends in segments:
        parents, matches = _containers(walk, matches) if descends else matches, []
        for parent in parents:
            walk.charge(len(selectors))
            node = parent[0]
            for selector in selectors:
                if type(selector) is str:
                    if type(node) in OBJECTS and selector in node:
                        matches.append((node[selector], parent, selector))
                elif type(selector) is int:
                    if type(node) is list and -len(node) <= selector < len(node):
                        matches.append((node[selector], parent, selector % len(node)))
                elif type(node) in CONTAINERS:
                    keys = islice(_keys(walk, node, selector), MAX_MATCHES + 1)
                    matches += [(node[key], parent, key) for key in keys]
                if len(matches) > MAX_MATCHES:
                    raise CommandError(f"ERR a JSON path may match at most {MAX_MATCHES} values")
    return matches


def _keys(walk: Walk, node: Json, selector: Any) -> Iterable[str | int]:
    keys = node if type(node) in OBJECTS else range(len(node))
    if isinstance(selector, slice):
        if type(node) in OBJECTS or selector.step == 0:
            return ()
        keys, selector = keys[selector], None
    walk.charge(len(keys))
    return keys if selector is None else [key for key in keys if selector(walk, node[key])]


def _containers(walk: Walk, matches: list[Match]) -> Iterator[Match]:
    """The containers among the matches and their descendants, in document order."""
    unvisited = [each for each in reversed(matches) if type(each[0]) in CONTAINERS]
    while unvisited:
        yield (parent := unvisited.pop())
        walk.charge(len(node := parent[0]))
        keys = reversed(node if type(node) in OBJECTS else range(len(node)))
        unvisited += [(node[key], parent, key) for key in keys if type(node[key]) in CONTAINERS]


# Filters.


def compare(walk: Walk, sign: str, left: Json, right: Json) -> bool:
    """Evaluate a comparison."""
    if type(left) in CONTAINERS and TYPE_NAMES.get(type(right)) == TYPE_NAMES[type(left)]:
        walk.charge(len(encode(left)) // 4)
    elif type(left) is str and type(right) is str:
        walk.charge(min(len(left), len(right)) // BYTES_PER_STEP)
    if sign == "=~":
        return matches_pattern(walk, left, right, is_whole=False)
    if "=" in sign and are_equal(left, right, mixes_numbers=True):
        return sign != "!="
    if sign in ("==", "!="):
        return sign == "!="
    is_ordered = (type(left) in NUMBERS and type(right) in NUMBERS) or type(left) is type(right) is str
    return is_ordered and (operator.lt if sign[0] == "<" else operator.gt)(left, right)


def matches_pattern(walk: Walk, value: Json, pattern: Json, *, is_whole: bool) -> bool:
    """Whether a string matches a regular expression, in linear time. An invalid one matches nothing."""
    if type(value) is not str or type(pattern) is not str:
        return False
    walk.charge(1 + len(pattern) // BYTES_PER_STEP)
    walk.patterns.add(pattern)
    if len(walk.patterns) > MAX_PATTERNS:
        raise CommandError(f"ERR a JSON path may use at most {MAX_PATTERNS} different patterns")
    walk.charge(len(value) * (1 + _expanded_length(pattern) // 4) // BYTES_PER_STEP)
    if (compiled := _compile(pattern)) is None:
        return False
    return (compiled.fullmatch if is_whole else compiled.search)(value) is not None


@lru_cache(maxsize=MAX_PATTERNS)
def _expanded_length(pattern: str) -> int:
    """At least a pattern's length without counted repetitions. RE2's own measure could change with its version."""
    length, factor = len(pattern), 1
    for is_group, count in _REPETITIONS(pattern):
        if is_group:
            factor = min(MAX_REPETITIONS, factor * max(1, int(count)))
        else:
            length += int(count)
    return length * factor


@lru_cache(maxsize=MAX_PATTERNS)
def _compile(pattern: str) -> Any:
    import re2

    options = re2.Options()
    options.log_errors, options.max_mem = False, 1 << 20
    try:
        return re2.compile(pattern, options)
    except re2.error:
        return None
