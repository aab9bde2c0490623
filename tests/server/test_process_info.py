"""What the process gives back to the system."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest

from redraft.config.settings import Settings
from redraft.errors import StorageError
from redraft.server.process_info import TRIMMED_BYTES, SystemProcess, trim
from support.world import World


@pytest.fixture(autouse=True)
def _all_is_collected_again() -> Iterator[None]:
    """`trim` hides what there is from the collector."""
    yield
    gc.unfreeze()


def test_names_that_python_remembers_hold_no_memory() -> None:
    """As rocksdict makes one for each batch: a new string, which stays in the cache by which attributes are found."""
    name = "".join(("tri", "m"))
    known = sys.getrefcount(name)
    assert getattr(sys.modules["redraft.server.process_info"], name) is trim
    assert sys.getrefcount(name) == known + 1
    trim()
    assert sys.getrefcount(name) == known


def test_tuples_that_python_keeps_to_use_them_again_hold_no_memory() -> None:
    made = [(number,) for number in range(1000)]
    del made
    blocks = sys.getallocatedblocks()
    trim()
    assert sys.getallocatedblocks() < blocks - 900


def test_what_was_still_to_be_written_when_keys_went_is_given_back_when_it_is(tmp_path: Path) -> None:
    world, nothing = World(), cast(Any, Mock())
    client = world.connect()

    def save() -> None:
        client.ask("SAVE")
        world.finish()
        assert client.replies() == [b"OK"]

    process = SystemProcess(Settings(dir=str(tmp_path)), [], nothing, nothing, 0)
    client("SET", "k", "x" * (TRIMMED_BYTES + 1))
    assert process.sample(world.node), "the keys have outgrown their tables"
    assert not process.sample(world.node)
    client("FLUSHALL")
    assert process.sample(world.node)
    assert not process.sample(world.node)
    save()
    assert process.sample(world.node)
    assert not process.sample(world.node)
    client("SET", "k", "x")
    save()
    assert not process.sample(world.node), "there is nothing to be given back"


def test_what_is_left_when_new_keys_are_in_order_is_given_back(tmp_path: Path) -> None:
    world, nothing = World(), cast(Any, Mock())
    client = world.connect()
    process = SystemProcess(Settings(dir=str(tmp_path)), [], nothing, nothing, 0)
    client("MSET", "large", "x" * TRIMMED_BYTES, *(str(number) for number in range(4000)))
    keyspace = world.node.sides[0].shard.keyspace
    assert keyspace.has_unsettled()
    assert process.sample(world.node)
    assert not process.sample(world.node)
    while keyspace.has_unsettled():
        keyspace.settle(1000)
    assert process.sample(world.node)
    assert not process.sample(world.node)


def test_a_disk_that_refuses_when_memory_is_given_back_stops_nothing(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    store = Mock()
    store.write_out.side_effect = StorageError("the disk is full")
    SystemProcess(Settings(dir=str(tmp_path)), [], store, Mock(), 0).give_back()
    assert "the log keeps its memory: the disk is full" in caplog.text
