"""A consumer group's `entries-read` and `lag`.

Entries are not numbered, so both are derived from the stream's counters, and are unknown (None) where a deletion makes
that impossible.
"""

from __future__ import annotations

from redraft.values.stream import Stream
from redraft.values.stream_groups import Group


def advance(stream: Stream, group: Group, number: int) -> None:
    """Move a group to its next entry."""
    if group.entries_read is not None and group.last_id >= stream.first_id and _is_intact_from(stream, group.last_id):
        group.entries_read += 1
    elif stream.entries_added:
        group.entries_read = _count_to(stream, number)
    group.last_id = number


def advance_as_redis_7_0(stream: Stream, group: Group, number: int) -> None:
    """Like `advance`, below feature level 22. It does not count the entries that were removed before being read."""
    if group.entries_read is not None and stream.is_gapless_after(number):
        group.entries_read += 1
    elif stream.entries_added:
        group.entries_read = stream.maybe_count_to(number)
    group.last_id = number


def lag(stream: Stream, group: Group) -> int | None:
    """The number of entries that a group has yet to read."""
    if not stream.entries_added or not stream.size:
        return 0
    if max(group.last_id, stream.max_deleted_id) < stream.first_id:
        return stream.size
    read = group.entries_read
    if read is None or not _is_intact_from(stream, group.last_id):
        read = _count_to(stream, group.last_id)
    return None if read is None else stream.entries_added - read


def _is_intact_from(stream: Stream, number: int) -> bool:
    return number > stream.max_deleted_id or not stream.max_deleted_id


def _count_to(stream: Stream, number: int) -> int | None:
    return None if 0 < number < stream.max_deleted_id else stream.maybe_count_to(number)
