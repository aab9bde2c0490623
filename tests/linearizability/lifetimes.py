"""Checks that a key exists until its deadline and not after it, within a tolerance.

A key is written once, by ("setpx", value, milliseconds) or, with an absolute deadline, by ("setpx", value,
milliseconds, history time in nanoseconds). It is read by ("xget",). A TTL starts at some instant between the write's
call and return.
"""

from __future__ import annotations

from linearizability.history import UNKNOWN, Operation

MS = 1_000_000


def fault(written: Operation, seen: Operation, *, early_ns: int, late_ns: int) -> str:
    """Describe how a read violates an otherwise unmodified key's TTL, or return an empty string. `early_ns` and
    `late_ns` are the tolerances."""
    _, value, left_ms, *deadline_ns = written.action
    first_ns = deadline_ns[0] if deadline_ns else written.call_ns + left_ms * MS
    last_ns = deadline_ns[0] if deadline_ns else written.return_ns + left_ms * MS
    if written.result is UNKNOWN or seen.result is UNKNOWN:
        return ""
    if seen.result == value and seen.call_ns > last_ns + late_ns:
        return f"is there {(seen.call_ns - last_ns) // MS} ms after its time"
    if seen.result is None and written.return_ns <= seen.call_ns and seen.return_ns < first_ns - early_ns:
        return f"is gone {(first_ns - seen.return_ns) // MS} ms before its time"
    return ""
