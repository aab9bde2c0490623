"""Multi-valued option types. Single-valued types are in `scalar_types`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from redraft.config.scalar_types import LONG_MAX, Int, OptionError, OptionType, format_memory, parse_memory

_DECIMAL = re.compile(r"-?([0-9]+\.?[0-9]*|\.[0-9]+)(e[-+]?[0-9]{1,3})?", re.IGNORECASE | re.ASCII)
_SHOWN_PERCENTILE = "%.10g"
"""Redis reports ten digits. Values are rounded to match, so that they round-trip."""


@dataclass(frozen=True)
class Words(OptionType):
    """Up to `limit` strings. A single empty string means an empty list."""

    limit: int = 16
    too_many: str = "wrong number of arguments"

    is_multi_valued = True

    def parse(self, words: Sequence[str], current: Any = None, *, adding: bool = False) -> tuple[str, ...]:
        if not words:
            raise OptionError("wrong number of arguments")
        if len(words) > self.limit:
            raise OptionError(self.too_many)
        return () if list(words) == [""] else tuple(words)

    def show(self, value: tuple[str, ...]) -> str:
        return " ".join(value)

    def lines(self, value: tuple[str, ...]) -> list[list[str]]:
        return [list(value) or [""]]


@dataclass(frozen=True)
class Ints(OptionType):
    """Exactly `count` integers from `low` to `high`."""

    count: int
    low: int
    high: int

    is_multi_valued = True

    def parse(self, words: Sequence[str], current: Any = None, *, adding: bool = False) -> tuple[int, ...]:
        if len(words) != self.count:
            raise OptionError("wrong number of arguments")
        kind = Int(-LONG_MAX, LONG_MAX)
        values = tuple(kind.parse_word(word) for word in words)
        if not all(self.low <= value <= self.high for value in values):
            raise OptionError("Invalid oom-score-adj-values, elements must be between -2000 and 2000.")
        return values

    def show(self, value: tuple[int, ...]) -> str:
        return " ".join(map(str, value))

    def lines(self, value: tuple[int, ...]) -> list[list[str]]:
        return [[str(number) for number in value]]


class Percentiles(OptionType):
    """Percentiles to report: numbers from 0 to 100, or none."""

    is_multi_valued = True

    def parse(self, words: Sequence[str], current: Any = None, *, adding: bool = False) -> tuple[float, ...]:
        if list(words) == [""]:
            return ()
        values = []
        for word in words:
            if not _DECIMAL.fullmatch(word):
                raise OptionError("Invalid latency-tracking-info-percentiles parameters")
            value = float(_SHOWN_PERCENTILE % float(word))
            if not 0.0 <= value <= 100.0:
                raise OptionError("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]")
            values.append(value)
        return tuple(values)

    def show(self, value: tuple[float, ...]) -> str:
        return " ".join(_SHOWN_PERCENTILE % number for number in value)

    def lines(self, value: tuple[float, ...]) -> list[list[str]]:
        return [self.show(value).split() or [""]]


class Save(OptionType):
    """`save`: pairs of seconds and changes. Lines accumulate; an empty argument or CONFIG SET resets the list."""

    is_multi_valued = True

    def parse(self, words: Sequence[str], current: Any = None, *, adding: bool = False) -> tuple[tuple[int, int], ...]:
        if list(words) == [""]:
            return ()
        if not words or len(words) % 2 or not all(re.fullmatch(r"[0-9]{1,18}", word, re.ASCII) for word in words):
            raise OptionError("Invalid save parameters")
        numbers = [int(word) for word in words]
        pairs = tuple(zip(numbers[::2], numbers[1::2], strict=True))
        if any(seconds < 1 for seconds, _ in pairs):
            raise OptionError("Invalid save parameters")
        return (*current, *pairs) if adding else pairs

    def show(self, value: tuple[tuple[int, int], ...]) -> str:
        return " ".join(f"{seconds} {changes}" for seconds, changes in value)

    def lines(self, value: tuple[tuple[int, int], ...]) -> list[list[str]]:
        return [[str(seconds), str(changes)] for seconds, changes in value] or [[""]]


class Renames(OptionType):
    """`rename-command`: a command and its new name, or an empty name to disable it. Lines accumulate."""

    is_multi_valued = True

    def parse(self, words: Sequence[str], current: Any = None, *, adding: bool = False) -> tuple[tuple[str, str], ...]:
        if list(words) == [""]:
            return ()
        if len(words) != 2:
            raise OptionError("wrong number of arguments")
        pair = words[0].lower(), words[1].lower()
        return (*current, pair) if adding else (pair,)

    def lines(self, value: tuple[tuple[str, str], ...]) -> list[list[str]]:
        return [list(pair) for pair in value] or [[""]]


class OutputLimit(NamedTuple):
    """Output buffer limits: disconnect at `hard_bytes`, or after `soft_seconds` above `soft_bytes`. 0 means no
    limit."""

    hard_bytes: int
    soft_bytes: int
    soft_seconds: int


class OutputLimits(NamedTuple):
    """Output buffer limits for the three client classes."""

    normal: OutputLimit
    replica: OutputLimit
    pubsub: OutputLimit


class OutputLimitsType(OptionType):
    """`client-output-buffer-limit`: groups of class, hard, soft and seconds. Omitted classes are unchanged."""

    is_multi_valued = True
    _classes = {"normal": "normal", "replica": "replica", "slave": "replica", "pubsub": "pubsub"}

    def parse(self, words: Sequence[str], current: Any = None, *, adding: bool = False) -> OutputLimits:
        if len(words) % 4 or not words:
            raise OptionError("Wrong number of arguments in buffer limit configuration.")
        limits = current or OutputLimits(*[OutputLimit(0, 0, 0)] * 3)
        for start in range(0, len(words), 4):
            name, *values = words[start : start + 4]
            if name.lower() not in self._classes:
                raise OptionError("Invalid client class specified in buffer limit configuration.")
            hard, soft = parse_memory(values[0]), parse_memory(values[1])
            if hard is None or soft is None or not re.fullmatch(r"[0-9]{1,9}", values[2], re.ASCII):
                raise OptionError("Error in hard, soft or soft_seconds setting in buffer limit configuration.")
            limit = OutputLimit(hard, soft, int(values[2]))
            limits = limits._replace(**{self._classes[name.lower()]: limit})
        return limits

    def show(self, value: OutputLimits) -> str:
        names = ("normal", "slave", "pubsub")
        return " ".join(f"{name} {' '.join(map(str, limit))}" for name, limit in zip(names, value, strict=True))

    def lines(self, value: OutputLimits) -> list[list[str]]:
        return [
            [name, format_memory(limit.hard_bytes), format_memory(limit.soft_bytes), str(limit.soft_seconds)]
            for name, limit in value._asdict().items()
        ]


class EventClasses(OptionType):
    """`notify-keyspace-events` flags. `A` means all event classes except `m`, `n`, `o` and `c`."""

    _all = "g$lshzxetd"

    def parse_word(self, word: str) -> str:
        if not set(word) <= set("Ag$lshzxeKEtmdnoc"):
            raise OptionError("Invalid event class character. Use 'Ag$lshzxeKEtmdnoc'.")
        chosen = set(word.replace("A", self._all))
        classes = "A" if set(self._all) <= chosen else "".join(char for char in self._all if char in chosen)
        return classes + "".join(char for char in "nocKEm" if char in chosen)
