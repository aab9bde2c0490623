"""Draws from Hypothesis strategies with a seeded random generator.

Hypothesis takes about half a millisecond to draw a command, longer than both servers need to run it. Interpreting the
strategy directly takes microseconds and is reproducible. Only the strategy types that the command generators use are
supported.

In `long_lists`, Hypothesis chooses the seed and which elements to omit, so shrinking still works.
"""

from __future__ import annotations

from random import Random
from typing import Any, cast

from hypothesis import strategies as st

SEEDS = 1 << 24
"""Size of the seed range. Hypothesis favors small values in larger ranges."""
LONGEST = 4
"""Maximum list or string length for strategies without a limit."""


def draw(strategy: st.SearchStrategy[Any], random: Random) -> Any:
    """Draw one example. Raises TypeError for an unsupported strategy type."""
    strategy = getattr(strategy, "wrapped_strategy", strategy)
    return _DRAWERS[type(strategy).__name__](cast("Any", strategy), random)


def long_lists[T](element: st.SearchStrategy[T], min_size: int, max_size: int) -> st.SearchStrategy[list[T]]:
    """Generate lists of `min_size` to `max_size` elements with a few omitted. Shrinking omits all that a failure does
    not need."""

    def drawn(seed: int, kept: bytes) -> list[T]:
        random = Random(seed)
        size = random.randint(min_size, max_size)
        elements = [draw(element, random) for _ in range(size)]
        return [each for each, is_kept in zip(elements, kept, strict=False) if is_kept]

    return st.builds(drawn, st.integers(0, SEEDS - 1), st.binary(min_size=max_size, max_size=max_size))


def _size(strategy: Any, random: Random) -> int:
    return random.randint(strategy.min_size, int(min(strategy.max_size, strategy.min_size + LONGEST)))


def _sampled(strategy: Any, random: Random) -> Any:
    found = random.choice(strategy.elements)
    for kind, change, *_ in strategy._transformations:
        assert kind == "map"
        found = change(found)
    return found


def _filtered(strategy: Any, random: Random) -> Any:
    while True:
        found = draw(strategy.filtered_strategy, random)
        if all(condition(found) for condition in strategy.flat_conditions):
            return found


def _built(strategy: Any, random: Random) -> Any:
    named = {name: draw(each, random) for name, each in strategy.kwargs.items()}
    return strategy.target(*[draw(each, random) for each in strategy.args], **named)


_DRAWERS: dict[str, Any] = {
    "JustStrategy": lambda strategy, _: strategy.value,
    "SampledFromStrategy": _sampled,
    "OneOfStrategy": lambda strategy, random: draw(random.choice(strategy.original_strategies), random),
    "TupleStrategy": lambda strategy, random: tuple([draw(each, random) for each in strategy.element_strategies]),
    "BuildsStrategy": _built,
    "FilteredStrategy": _filtered,
    "MappedStrategy": lambda strategy, random: strategy.pack(draw(strategy.mapped_strategy, random)),
    "FlatMapStrategy": lambda strategy, random: draw(strategy.expand(draw(strategy.base, random)), random),
    "ListStrategy": lambda strategy, random: [
        draw(strategy.element_strategy, random) for _ in range(_size(strategy, random))
    ],
    "IntegersStrategy": lambda strategy, random: random.randint(strategy.start, strategy.end),
    "FloatStrategy": lambda strategy, random: random.uniform(strategy.min_value, strategy.max_value),
    "BytesStrategy": lambda strategy, random: random.randbytes(_size(strategy, random)),
    "TextStrategy": lambda strategy, random: "".join(
        draw(strategy.element_strategy, random) for _ in range(_size(strategy, random))
    ),
    "OneCharStringStrategy": lambda strategy, random: chr(random.choice([*strategy.intervals])),
}
"""Generators by strategy class name, since Hypothesis does not export the classes."""
