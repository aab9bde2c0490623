"""A test collection type and an in-memory image."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from redraft.errors import CorruptDataError
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.record_writer import RecordWriter
from redraft.values import codec
from support.databases import by_number


class FrozenBag:
    """A snapshot of a bag, serialized in one chunk per member."""

    def __init__(self, members: list[bytes]) -> None:
        self._members = members

    def pieces(self) -> Iterator[bytes]:
        for member in self._members:
            yield member + b"\n"


class Bag:
    """A collection that may be changed in place."""

    type_name = b"bag"
    tag = 0x1E
    counted_bytes = 0

    def __init__(self, members: list[bytes]) -> None:
        self.members = members

    def __len__(self) -> int:
        return len(self.members)

    def freeze(self) -> FrozenBag:
        return FrozenBag(self.members.copy())

    def copy(self) -> Bag:
        return Bag(self.members.copy())

    @classmethod
    def decode(cls, payload: bytes) -> Bag:
        if payload and not payload.endswith(b"\n"):
            raise CorruptDataError("a bag ends inside a member")
        return cls(payload.splitlines())

    def memory_bytes(self) -> int:
        return sum(map(len, self.members))

    def check(self) -> None:
        """This type has no invariants."""

    def release(self, members: int) -> int:
        """Free up to `members` members and return the number freed."""
        freed = min(members, len(self.members))
        del self.members[len(self.members) - freed :]
        return freed


class DictImage(RecordWriter):
    """An in-memory image. `put` and `delete` stage changes, and `finish` commits them."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}
        self.file: list[tuple[bytes, bytes | None]] = []

    def put(self, key: bytes, value: bytes) -> None:
        self._append(key, value)

    def delete(self, key: bytes) -> None:
        self._append(key, None)

    def _append(self, key: bytes, value: bytes | None) -> None:
        assert not self.file or self.file[-1][0] < key, "keys must come in strictly ascending order"
        self.file.append((key, value))

    def finish(self) -> None:
        for key, value in self.file:
            if value is None:
                self.records.pop(key, None)
            else:
                self.records[key] = value
        self.file.clear()

    def abort(self) -> None:
        self.file.clear()

    def items(self) -> list[tuple[bytes, bytes]]:
        return sorted(self.records.items())


@pytest.fixture
def bag_type(monkeypatch: pytest.MonkeyPatch) -> type[Bag]:
    """Register the bag type with the codec for one test."""
    monkeypatch.setitem(codec.COLLECTIONS, Bag.tag, Bag)
    return Bag


@pytest.fixture
def image() -> DictImage:
    return DictImage()


def contents(keyspace: Keyspace) -> list[dict[bytes, bytes]]:
    """Return a keyspace's records, including deadlines, by database and key."""
    out = []
    for database in by_number(keyspace):
        records = {}
        for key in database.keys_from(b""):
            value = database.get(key, now_ms=-1)
            assert value is not None, f"{key!r} is listed and not there"
            records[key] = codec.encode(value, database.deadline(key))
        assert len(records) == len(database)
        out.append(records)
    return out


@pytest.fixture(name="contents")
def contents_fixture() -> object:
    """Provide the function that returns a keyspace's records."""
    return contents
