"""Whether a write follows Redis 7.0 or Redis 8 is decided by its log entry, not by the replica that applies it."""

from __future__ import annotations

import pytest

from support.fleet import Fleet, say


@pytest.mark.parametrize(("leader", "others", "is_removed"), [("7.0.15", "auto", True), ("auto", "7.0.15", False)])
def test_replicas_with_different_versions_agree(fleet: Fleet, leader: str, others: str, is_removed: bool) -> None:
    fleet.pass_time(1000)  # the feature level rises
    clients = [fleet[place].connect() for place in (1, 2, 3)]
    for client, version in zip(clients, (leader, others, others), strict=True):
        assert say(fleet, client, f"CONFIG SET redis-version {version}") == [b"OK"]
    say(fleet, clients[0], "RPUSH l a", f"LREM l {-(2**63)} a")
    assert [say(fleet, client, "EXISTS l") for client in clients] == [[int(not is_removed)]] * 3
