"""Copies, digests and snapshots wait for threads that may take long, and the node goes on meanwhile."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from storage.test_checkpoints import filled, flip
from storage.test_repair_shards import KEYS, flush, move, say, served, tick, value, write

from redraft.ids import FIRST_SHARD_GROUP, NodeId
from redraft.server.transfer import snapshots
from redraft.server.transfer.rdb_sync import Copies
from redraft.storage.directory import FORMAT, DataDirectory, NodeIdentity

REACTOR = cast(Any, SimpleNamespace(wake=lambda: None, peer_context=lambda: None))


@pytest.mark.parametrize("words", [b"REDRAFT IMAGE 1", b"REDRAFT EXPORT 1", b"SYNC", b"REDRAFT DIGEST"])
async def test_a_shard_that_was_let_go_of_meanwhile_is_not_passed_off_as_empty(
    open_node: Callable[..., Any], words: bytes
) -> None:
    node = filled(open_node)
    async with trio.open_nursery() as nursery:
        node.node.copier = Copies(
            node.node, node.node.sides[0], REACTOR, {FIRST_SHARD_GROUP: node.storage}, nursery.start_soon
        )
        node.execute(words.split())
        node.node.replica.let_go()
        while not (replies := node.tick()):
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()
    assert "this node has nothing of shard 1" in str(replies[0])


@pytest.mark.parametrize(
    ("there", "back"),
    [(b"0-8191 2", b"0-8191 1"), (b"8192-16383 1", b"8192-16383 2")],
    ids=["keys in both", "keys in neither"],
)
async def test_copies_of_shards_between_which_slots_have_moved_are_not_sent(
    open_node: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path, there: bytes, back: bytes
) -> None:
    """The slots are back where they were by the end, so the config table looks as it did."""
    DataDirectory(tmp_path / "data", NodeIdentity(FORMAT, 1, "cluster", shards=2)).close()
    node = open_node()
    write(node, KEYS)
    checkpoint = node.storages[2].checkpoint

    def ask(words: bytes) -> None:
        asker, node.session = node.session, node.node.open_session("other", "node")
        move(node, b"REDRAFT MOVE " + words)
        flush(node)
        node.session = asker

    def copy_between_two_moves(*arguments: Any) -> Any:
        trio.from_thread.run_sync(ask, there)
        meta = checkpoint(*arguments)
        trio.from_thread.run_sync(ask, back)
        return meta

    monkeypatch.setattr(node.storages[2], "checkpoint", copy_between_two_moves)
    async with trio.open_nursery() as nursery:
        node.node.copier = Copies(node.node, node.node.sides[0], REACTOR, node.storages, nursery.start_soon)
        node.execute([b"SYNC"])
        while not (replies := node.tick()):
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()
    assert "slots are on their way" in str(replies[0])


async def test_the_only_shard_is_not_sent_for_everything_when_it_was_divided_meanwhile(
    open_node: Callable[..., Any],
) -> None:
    node = filled(open_node)
    async with trio.open_nursery() as nursery:
        node.node.copier = Copies(node.node, node.node.sides[0], REACTOR, node.storages, nursery.start_soon)
        node.execute([b"SYNC"])
        asker, node.session = node.session, node.node.open_session("other", "node")
        move(node, b"REDRAFT SPLIT 1")
        node.session = asker
        while not (replies := node.tick()):
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()
    assert "slots are on their way" in str(replies[0])


def test_a_digest_that_finds_damage_is_of_the_image_that_is_made_anew(open_node: Callable[..., Any]) -> None:
    node = filled(open_node)
    flip(node.image.path, value(KEYS[20])[100:120])
    [flat] = say(node, [b"REDRAFT", b"DIGEST"])
    assert dict(zip(flat[::2], flat[1::2], strict=True))[b"keys"] == len(KEYS)
    node.close()
    assert served(open_node()) == {*KEYS}


async def test_the_log_behind_a_snapshot_is_kept_while_that_is_read(
    open_node: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else a node that is sent a large snapshot needs another as soon as it has it, again and again."""
    node = filled(open_node)
    taken, checkpoint = node.shard.flushed, node.storage.checkpoint

    def go_on() -> None:
        write(node, KEYS)
        tick(node)
        node.flush()

    def read_for_long(*arguments: Any) -> Any:
        meta = checkpoint(*arguments)
        trio.from_thread.run_sync(go_on)
        return meta

    async def refuse(*_: Any) -> None:
        raise ConnectionRefusedError

    monkeypatch.setattr(node.storage, "checkpoint", read_for_long)
    monkeypatch.setattr(snapshots, "dial", refuse)
    await snapshots.send_snapshot(node.node, node.node.sides[0], REACTOR, node.storage, NodeId(2))
    assert node.store.group(FIRST_SHARD_GROUP).start.index == taken < node.shard.flushed
