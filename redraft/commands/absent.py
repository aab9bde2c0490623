"""Commands of Redis 7.0 that are not here, and why: what a client that calls one is told.

The text begins as Redis's for an unknown command does, since libraries look at that to find out what a server can do.
docs/compatibility.md gives the same reasons, which a test compares.
"""

from __future__ import annotations

USERS = "users other than `default`"
CLUSTER = "replaced by the cluster"

NOT_YET: dict[str, str] = {
    "acl|deluser": USERS,
    "acl|dryrun": USERS,
    "acl|load": USERS,
    "acl|save": USERS,
    "acl|setuser": USERS,
    "failover": "replaced by the transfer of leadership",
    "pfselftest": "a self test of Redis's own code",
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
