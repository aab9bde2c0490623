"""Checks that keys expire on time by the load generator's clock, regardless of the nodes' wall clocks.

Keys that live through a full outage are skipped, because the next leader resets the replicated clock from wall clocks.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from linearizability import lifetimes
from linearizability.history import Operation

SECOND_NS = 1_000_000_000
ALLOWED_NS = 2 * SECOND_NS
"""The guaranteed second, plus one for delayed clock messages on a busy machine."""
AFTER_NS = 10 * SECOND_NS
"""Time allowed after a full outage for a majority to report their clocks."""


def violations(
    lives: Iterable[tuple[Operation, list[Operation]]], all_down: Sequence[tuple[float, float]]
) -> list[str]:
    """Return the keys that expired too early or too late. `all_down` lists full outages in monotonic seconds."""
    spans = [(int(began * SECOND_NS), int(ended * SECOND_NS) + AFTER_NS) for began, ended in all_down]
    return [
        f"{written.key} {fault}\n  {written.show()}\n  {seen.show()}"
        for written, reads in lives
        for seen in reads
        if not any(began <= seen.return_ns and written.call_ns <= ended for began, ended in spans)
        and (fault := lifetimes.fault(written, seen, early_ns=ALLOWED_NS, late_ns=ALLOWED_NS))
    ]
