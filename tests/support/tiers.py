"""The quick tier: every test function gets the same time, and runs as many of its cases as fit.

`tests/slow.json` has that number for the functions that do not fit whole, or 0 for a file where nothing does. A test
that it does not list runs, as does one marked `smoke`. `tools/slow-tests` writes the file.
"""

from __future__ import annotations

from bisect import bisect
from collections import defaultdict
from pathlib import Path

LIMITS = Path(__file__).parents[1] / "slow.json"


def by_function(ids):
    """Group pytest's node ids by file and function."""
    groups = defaultdict(list)
    for each in ids:
        file, _, function = each.partition("[")[0].partition("::")
        groups[file, function].append(each)
    return groups


def plan(durations, budget_s):
    """Return the limits with which tests of these durations take at most `budget_s` in total."""
    groups = by_function(durations)
    means = {name: max(1e-4, sum(map(durations.get, ids)) / len(ids)) for name, ids in groups.items()}

    def counts(allowed_ms):
        return {name: min(len(ids), int(allowed_ms / 1000 / means[name])) for name, ids in groups.items()}

    def total_s(allowed_ms):
        return sum(count * means[name] for name, count in counts(allowed_ms).items())

    kept = counts(bisect(range(1000 * budget_s + 1), budget_s, key=total_s) - 1)
    running = {file for (file, _), count in kept.items() if count}
    limits = {file: 0 for file, _ in kept if file not in running}
    for (file, function), count in kept.items():
        if file in running and count < len(groups[file, function]):
            limits.setdefault(file, {})[function] = count
    return limits


def select(ids, limits):
    """Return the ids in the quick tier. A function's cases are spread over all of them."""
    selected = set()
    for (file, function), cases in by_function(ids).items():
        in_file = limits.get(file, {})
        count = 0 if in_file == 0 else in_file.get(function, len(cases))
        selected.update(cases[(2 * number + 1) * len(cases) // (2 * count)] for number in range(count))
    return selected
