"""Identifies the session for which a shard is running a script."""

from __future__ import annotations

from collections.abc import Callable

from redraft.acl.permissions import Permissions
from redraft.acl.selector import Selector
from redraft.node.sessions.session import Segment, Session
from redraft.shard.batch import Recipients
from redraft.shard.shard import Shard

NO_PERMISSIONS = Permissions(Selector())


def _session_of(owner: object) -> Session | None:
    return owner.session if type(owner) is Segment else owner if isinstance(owner, Session) else None


def running_caller(shard: Shard) -> Session | None:
    """The session whose script is being speculated or executed as a read; None if nobody gets the reply."""
    return _session_of(shard.speculator.script_owner())


def permissions_of(caller: Session | None) -> Permissions | None:
    """The permissions of a script; None if it is unrestricted. Without a known caller it may call nothing."""
    return NO_PERMISSIONS if caller is None else caller.permissions


def count_with_permissions(recipients: Recipients, start: int, permissions: Permissions | None) -> int:
    """The number of consecutive calls of a run, from position `start`, whose callers have these permissions."""
    return _count_while(recipients, start, lambda caller: permissions_of(caller) is permissions)


def count_untracked(recipients: Recipients, start: int) -> int:
    """Like `count_with_permissions`, for callers whose reads are not reported."""
    return _count_while(recipients, start, lambda caller: caller is None or not caller.reports_reads)


def _count_while(recipients: Recipients, start: int, accepts: Callable[[Session | None], bool]) -> int:
    end = 0
    for owner, count in recipients:
        if end + count > start and not accepts(_session_of(owner)):
            break
        end += count
    return max(0, end - start)
