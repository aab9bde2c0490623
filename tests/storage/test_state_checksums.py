"""The checksums of the hard state and the log start."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from redraft.errors import CorruptDataError
from redraft.raft.messages import ConfState, HardState, SnapshotMeta
from redraft.storage.log_records import decode_state, state_record
from redraft.storage.log_store import LogStore

STATES = [HardState(7, 2, 70_000, 1000), SnapshotMeta(300, 7, ConfState(voters=(1, 2, 3)))]


@pytest.mark.parametrize("state", STATES)
def test_every_flipped_bit_and_a_record_of_another_group_are_detected(state: Any) -> None:
    key, record = state_record(1, state)
    assert decode_state(key, record, type(state)) == state
    flipped = [(int.from_bytes(record) ^ 1 << bit).to_bytes(len(record)) for bit in range(8 * len(record))]
    for wrong in (*flipped, state_record(2, state)[1], b""):
        with pytest.raises(CorruptDataError):
            decode_state(key, wrong, type(state))


@pytest.mark.parametrize("state", STATES)
def test_records_are_compatible_with_older_versions_in_both_directions(state: Any) -> None:
    key, record = state_record(1, state)
    assert msgspec.msgpack.decode(record, type=type(state)) == state
    assert decode_state(key, msgspec.msgpack.encode(state), type(state)) == state


def test_the_position_of_the_checksum_is_part_of_the_format() -> None:
    assert [len(msgspec.msgpack.decode(state_record(1, state)[1])) for state in STATES] == [5, 4]


def test_a_log_with_a_changed_vote_does_not_open(tmp_path: Path) -> None:
    key, record = state_record(1, STATES[0])
    with closing(LogStore(tmp_path)) as store:
        store.open_for_writing()
        store._db[key] = record.replace(b"\x07\x02", b"\x07\x03")
    with pytest.raises(CorruptDataError, match="record H is corrupt: checksum mismatch"):
        LogStore(tmp_path)
