"""Counts agree with their nouns."""

from __future__ import annotations

from redraft.cli.commands.slots import format_step
from redraft.common.plural import counted


def test_only_one_is_singular() -> None:
    assert [counted(count, "key") for count in (0, 1, 2, 1001)] == ["0 keys", "1 key", "2 keys", "1,001 keys"]
    assert counted(1001, "entry", "entries", grouped=False) == "1001 entries"


def test_a_migration_of_one_key() -> None:
    assert format_step({"slots": "7", "from": 1, "to": 2, "keys": 1}) == "slots 7: from shard 1 to 2, 1 key"
