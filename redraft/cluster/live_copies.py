"""A cluster's role, lag and followers, as all monitoring shows them (docs/reference/standby.md)."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from msgspec import structs

from redraft.common.plural import counted

MAX_LAG_SECONDS = 30
ROLES = PRIMARY, FENCED, STANDBY = "primary", "fenced", "standby"
NONE, CONNECTING, COPYING, FOLLOWING = "none", "connecting", "copying", "following"
DISCONNECTED, SWITCHING, DETACHED = "disconnected", "switching", "detached"
STATES = NONE, CONNECTING, COPYING, FOLLOWING, DISCONNECTED, SWITCHING, DETACHED
STOPPED = "stopped"
"""A follower that retries, but is full or refused."""
REDIS = "redis"
FOLLOWER_KINDS = STANDBY, REDIS
_NAMES = {STANDBY: "standby", REDIS: "Redis replica"}
DETACHED_ADVICE = (
    "this cluster is a restored or recovered standby, so it neither follows nor accepts writes: "
    "make it writable with redraft standby promote --force, or resume with redraft standby follow"
)


class Follower(msgspec.Struct, frozen=True, rename="kebab"):
    """A connected or `STOPPED` standby or Redis replica."""

    kind: str
    address: str
    node: int
    """The one that serves it."""
    state: str
    lag_seconds: float | None
    lag_bytes: int
    error: str = ""
    """Why it has stopped."""


class Replication(msgspec.Struct, frozen=True, rename="kebab"):
    """What one node knows, or several."""

    role: str = PRIMARY
    state: str = NONE
    source: tuple[str, ...] = ()
    connected_to: str = ""
    error: str = ""
    complete_until_ms: int | None = None
    """A standby has all writes that its source acknowledged before this time. None before its first copy."""
    lag_seconds: float | None = None
    lag_bytes: int | None = None
    """As of the source's last answer."""
    copied_bytes: int = 0
    failure: str = ""
    """Why the last switchover was abandoned."""
    followers: list[Follower] = []
    retained_bytes: int = 0
    """The effects that a node keeps for followers; of several nodes, the most."""
    version: int = 0
    """That of the replication state."""

    def describe(self) -> str:
        """A sentence about the role; empty for a primary without followers."""
        if self.role == STANDBY:
            details = [self.state, *([f"{self.copied_bytes:,} bytes so far"] if self.state == COPYING else [])]
            lag = "no complete copy yet"
            if self.lag_seconds is not None:
                lag = f"{self.lag_seconds:.1f} s and {self.lag_bytes:,} bytes behind"
            return f"read-only standby of {','.join(self.source)} ({', '.join([*details, lag])})"
        if self.state == SWITCHING:
            return f"{self.role}, switching over to its standby"
        if self.role == FENCED:
            return FENCED
        kinds = [each.kind for each in self.followers if not each.error]
        counts = [counted(kinds.count(kind), name) for kind, name in _NAMES.items() if kind in kinds]
        return f"followed by {' and '.join(counts)}" if counts else ""

    def warnings(self) -> list[str]:
        """The followers that have stopped, which do not degrade their source."""
        stopped = [each for each in self.followers if each.error]
        return [f"the {_NAMES[each.kind]} at {each.address} has stopped: {each.error}" for each in stopped]

    def problems(self) -> list[str]:
        """What degrades the cluster."""
        if self.role == FENCED and self.state != SWITCHING:
            return ["the cluster refuses writes until redraft standby rejoin, or redraft standby promote --force"]
        if self.role != STANDBY:
            return []
        if self.state == DETACHED:
            return [DETACHED_ADVICE]
        if self.state == DISCONNECTED:
            return [f"the standby cannot follow its source: {self.error}"]
        if self.lag_seconds is None:
            return ["the standby's first copy is not complete"]
        if self.state == COPYING:
            return ["the standby could not continue, and serves its earlier data until a new copy is complete"]
        return [f"the standby is over {MAX_LAG_SECONDS} s behind"] if self.lag_seconds > MAX_LAG_SECONDS else []


def combine(reports: Iterable[Replication]) -> Replication:
    """The newest state that any of some nodes knows, with the followers of all."""
    known = [*reports]
    followers = [follower for each in known for follower in each.followers]
    stopped = {(each.kind, each.address): each for each in followers if each.error}  # it may have tried several nodes
    return structs.replace(
        max(known, key=lambda each: (each.version, each.state != CONNECTING, each.complete_until_ms or 0)),
        followers=[*(each for each in followers if not each.error), *stopped.values()],
        retained_bytes=max(each.retained_bytes for each in known),
    )
