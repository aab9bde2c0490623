"""A hash as commands see it at one time, without its expired fields.

Reads cannot remove expired fields, because only the log changes the keyspace, and a write cannot afford to remove a
million of them. A view hides them instead. Its operations do not slow down with the number of hidden fields.
"""

from __future__ import annotations

from collections.abc import Sequence

from redraft.values.expiring_hash import ExpiringHash
from redraft.values.field_times import NO_DEADLINE
from redraft.values.hash import Hash

SPARSE_DIVISOR = 16
"""If at most this fraction of the fields is visible, looking them up is faster than filtering all."""


class HashView:
    """The unexpired fields of a hash, with the read methods of `Hash`. Valid for one command."""

    __slots__ = ("now_ms", "value")

    def __init__(self, value: ExpiringHash, now_ms: int) -> None:
        self.value = value
        self.now_ms = now_ms

    def __len__(self) -> int:
        return len(self.value.members) - self.value.ttls.count_due(self.now_ms)

    def __contains__(self, field: bytes) -> bool:
        return self.get(field) is not None

    def _is_visible(self, position: int) -> bool:
        return not NO_DEADLINE < self.value.ttls.times[position] <= self.now_ms

    def get(self, field: bytes) -> bytes | None:
        """The field's value, or None."""
        position = self.value.position(field)
        return self.value.values[position] if position >= 0 and self._is_visible(position) else None

    def get_all(self, fields: list[bytes]) -> list[bytes | None]:
        """Batch version of `get`."""
        positions = self.value.positions_of(fields)
        visible = self._visible([position for position in positions if position >= 0])
        return list(map(dict(zip(visible, self.value.pick(self.value.values, visible), strict=True)).get, positions))

    def _visible(self, positions: list[int]) -> list[int]:
        times = self.value.ttls.times_at(positions)
        return [at for at, time_ms in zip(positions, times, strict=True) if not NO_DEADLINE < time_ms <= self.now_ms]

    def deadlines(self, fields: list[bytes]) -> dict[bytes, int | None]:
        """The deadline in Unix ms, or None, of each of `fields` that exists."""
        held = dict(zip(self.value.positions_of(fields), fields, strict=True))
        held.pop(-1, None)
        times = zip(held.values(), self.value.ttls.times_at(list(held)), strict=True)
        return {field: time_ms or None for field, time_ms in times if not NO_DEADLINE < time_ms <= self.now_ms}

    def common(self, fields: list[bytes]) -> list[bytes]:
        """Those of `fields` that exist, in their original order."""
        if not self.value.ttls.count_due(self.now_ms):
            return self.value.common(fields)
        return list(filter(self.deadlines(fields).__contains__, fields))

    @property
    def compact(self) -> bool:
        """See `Members.compact`."""
        return self.value.compact

    def encoding(self) -> bytes:
        """The reply to OBJECT ENCODING."""
        return self.value.encoding()

    @property
    def members(self) -> list[bytes]:
        """The fields. Read-only; linear in their number."""
        return self._filter(self.value.members)

    @property
    def values(self) -> list[bytes]:
        """The values, parallel to `members`. Read-only; linear in their number."""
        return self._filter(self.value.values)

    def _filter(self, column: list[bytes]) -> list[bytes]:
        ttls, now_ms = self.value.ttls, self.now_ms
        if not (expired := ttls.count_due(now_ms)):
            return column
        if (len(column) - expired) * SPARSE_DIVISOR > len(column):
            return [item for item, time_ms in zip(column, ttls.times, strict=True) if not time_ms or time_ms > now_ms]
        timed = self.value.positions_of(ttls.fields_between(expired, len(ttls)))
        return self.value.pick(column, sorted([*ttls.persistent_positions(), *timed]))

    def pairs_at(self, numbers: Sequence[int]) -> list[tuple[bytes, bytes]]:
        """The fields with the given numbers, and their values. Numbers are below `len`, in an unspecified order."""
        value, ttls = self.value, self.value.ttls
        if not (expired := ttls.count_due(self.now_ms)):
            return value.pairs_at(numbers)
        # The fields are ranked in order of expiry, followed by the persistent ones.
        ranks, timed = [expired + number for number in numbers], len(ttls)
        persistent = iter(ttls.persistent_at([rank - timed for rank in ranks if rank >= timed]))
        return value.pairs_at(
            [value.position(*ttls.fields_between(at, at + 1)) if at < timed else next(persistent) for at in ranks]
        )

    def scan_pairs(self, cursor: int, count: int, *, is_local: bool = False) -> tuple[list[tuple[bytes, bytes]], int]:
        """Like `Hash.scan_pairs`. Expired fields count toward `count`, so a page may be short."""
        positions, following = self.value.scan(cursor, count, is_local=is_local)
        return self.value.pairs_at(self._visible(positions)), following


type AnyHash = Hash | HashView


def visible(value: Hash, now_ms: int) -> AnyHash:
    """A hash without the fields that have expired at `now_ms`."""
    return HashView(value, now_ms) if isinstance(value, ExpiringHash) else value
