"""The checker reports exactly the keys that expired too early or too late."""

from __future__ import annotations

import pytest

from linearizability import lifetimes
from linearizability.history import UNKNOWN, Operation

MS = lifetimes.MS
RELATIVE = ("setpx", "v", 1000)
POINT = ("setpx", "v", 1000, 1010 * MS)


@pytest.mark.parametrize("action", [RELATIVE, POINT])
@pytest.mark.parametrize(
    ("call_ms", "return_ms", "result", "fault"),
    [
        (30, 40, "v", ""),
        (30, 40, None, "is gone"),
        (5, 40, None, ""),  # the read may precede the write
        (850, 915, None, ""),
        (1110, 1120, "v", ""),
        (1125, 1130, "v", "is there"),
        (1500, 1600, None, ""),
        (1500, 1600, UNKNOWN, ""),
        (30, 1600, None, ""),
        (30, 1600, "v", ""),
    ],
)
def test_a_key_exists_until_its_deadline(
    action: tuple[object, ...], call_ms: int, return_ms: int, result: object, fault: str
) -> None:
    """The write spans 10 to 20 ms and sets a one-second TTL, with a tolerance of 100 ms."""
    written = Operation(1, 10 * MS, 20 * MS, "k", action, True)
    seen = Operation(2, call_ms * MS, return_ms * MS, "k", ("xget",), result)
    found = lifetimes.fault(written, seen, early_ns=100 * MS, late_ns=100 * MS)
    assert found.startswith(fault)
    assert bool(found) == bool(fault)


def test_a_write_with_unknown_outcome_is_not_checked() -> None:
    written = Operation(1, 10 * MS, 20 * MS, "k", RELATIVE, UNKNOWN)
    seen = Operation(2, 30 * MS, 40 * MS, "k", ("xget",), None)
    assert not lifetimes.fault(written, seen, early_ns=0, late_ns=0)
