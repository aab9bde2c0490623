"""A repair applies no write of a standby's source twice."""

from __future__ import annotations

import pytest

from redraft.commands.replication import apply_call
from redraft.keyspace.image_keys import image_key
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.replication import ReplicationState, Role, decode_state
from redraft.raft.messages import Entry, EntryKind
from redraft.server.recovery.repair_image import ImageSource
from redraft.server.recovery.repair_replay import ReplayFilter
from redraft.shard import entry
from redraft.shard.interceptors import pack_calls
from redraft.shard.source_effects import effects_of
from redraft.storage.sst.merged import Doubt, Record


@pytest.mark.parametrize("version", [0, 7])
def test_effects_that_the_image_may_contain_are_removed_and_the_standby_copies_again(version):
    replay = ReplayFilter(ImageSource(lacks_meta=True), Keyspace().meta())
    a, b = (image_key(2, each, has_slots=False) for each in (b"a", b"b"))
    for key in (a, b):
        replay.add(Record(key=key, value=b"\x001", doubt=Doubt.NONE, table=None))

    def filtered(*lines):
        state = ReplicationState(version + 1, role=Role.STANDBY)
        call = apply_call(version, state, pack_calls([each.split() for each in (b"SELECT 2", *lines)]))
        logged = Entry(index=1, term=1, kind=EntryKind.NORMAL, data=entry.encode(0, 0, [pack_calls([call])]))
        return next(entry.commands(replay.filter(logged).data)).argv

    argv = filtered(b"INCR a", b"SET b 5", b"INCR b")
    assert [*effects_of(argv)] == [(2, [b"SET", b"b", b"5"]), (2, [b"INCR", b"b"])]
    assert (argv[2], decode_state(argv[3]).needs_copy) == (b"0", True)
    filtered(b"SET a 1")  # its version is outdated, so it proves nothing
    assert replay.doubts() == {a: Doubt.POSSIBLE}
