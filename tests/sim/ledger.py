"""Where elements have gone, by what clients were answered: none is lost, none is doubled, and none moves unasked.

Each element is pushed once. A `Transfer` takes it out of a key, or puts it into one, or both. When all keys have been
emptied, an element has left each key as often as it has entered it. A command of unknown outcome excuses as many
missing steps as it could have made, at its own keys only. A command that was refused excuses nothing.
"""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

EXTERNAL = ""
"""Stands for the client where a key is expected: pushed elements come from there, and popped ones go there."""
ANY = ""
"""Stands for an element that only the reply names."""


class Transfer(NamedTuple):
    """What a command may do."""

    sources: tuple[str, ...]
    """It takes from one of these keys."""
    to: str
    element: str = ANY
    most: int = 1
    """How many elements it takes at most."""


class Ledger:
    """The accounts of a few keys."""

    def __init__(self) -> None:
        self._balances: Counter[tuple[str, str]] = Counter()
        """How much more often an element has entered a key than left it, by key and element."""
        self._delivered: Counter[str] = Counter()
        self._doubts: list[Transfer] = []

    def book(self, element: str, source: str, to: str) -> None:
        """A reply says that an element has gone from one place to another."""
        self._balances[source, element] -= 1
        self._balances[to, element] += 1
        if to == EXTERNAL:
            self._delivered[element] += 1

    def doubt(self, transfer: Transfer) -> None:
        """A command may have been executed, or may still be."""
        self._doubts.append(transfer)

    def maybe_fault(self) -> str:
        """What cannot be explained once all keys have been emptied; empty: nothing."""
        for element, count in self._delivered.items():
            if count > 1:
                return f"{element} is delivered {count} times"
        for key in sorted({key for key, _ in self._balances} - {EXTERNAL}):
            balances = Counter({element: count for (each, element), count in self._balances.items() if each == key})
            if lost := _unexcused(+balances, [each for each in self._doubts if key in each.sources]):
                return f"{lost} went into {key}, and never came out"
            if strays := _unexcused(-balances, [each for each in self._doubts if key == each.to]):
                return f"{strays} came out of {key}, and never went in"
        return ""


def _unexcused(steps: Counter[str], doubts: list[Transfer]) -> list[str]:
    """The elements of steps that no reply has told of, if commands of unknown outcome cannot have made them all."""
    left = sorted((steps - Counter(each.element for each in doubts)).elements())
    return left if len(left) > sum(each.most for each in doubts if each.element == ANY) else []
