"""Unsupported Redis 7.0 commands, with the reason given to clients.

The error starts like Redis's unknown-command error, which client libraries use for feature detection. A test checks
that docs/compatibility.md gives the same reasons.
"""

from __future__ import annotations

CLUSTER = "join a Raft cluster instead"

NOT_YET: dict[str, str] = {
    "failover": "use CLUSTER FAILOVER or REDRAFT TRANSFER",
    "pfselftest": "it tests Redis internals",
}
NOT_OFFERED: dict[str, str] = {
    "replicaof": CLUSTER,
    "slaveof": CLUSTER,
}
REASONS = {
    **{name.encode(): f"not offered yet: {reason}" for name, reason in NOT_YET.items()},
    **{name.encode(): f"not offered: {reason}" for name, reason in NOT_OFFERED.items()},
}
"""The reason that ends the error text, by the command's full lower-case name (`failover`, `acl|load`)."""
