"""Migrating slots of a cache warns about nodes that count migrating keys twice."""

from unittest.mock import Mock

import pytest

from redraft.cli.common.versions import warn_of_eviction


@pytest.mark.parametrize(
    ("level", "limit", "policy", "warns"),
    [
        (18, b"1000", b"allkeys-lru", True),
        (19, b"1000", b"allkeys-lru", False),
        (18, b"0", b"allkeys-lru", False),
        (18, b"1000", b"noeviction", False),
    ],
)
def test_only_an_evicting_cluster_with_an_older_node_is_warned(
    level: int, limit: bytes, policy: bytes, warns: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    replies = {
        "REDRAFT": [b"nodes", [[b"id", 2, b"address", b"db2:1", b"level", level]], b"shards", []],
        "CONFIG": [b"maxmemory", limit, b"maxmemory-policy", policy],
    }
    warn_of_eviction(Mock(side_effect=lambda name, *_: replies[name]))
    printed = capsys.readouterr().err
    assert printed.endswith("may evict keys; upgrade node 2 at db2:1\n") if warns else not printed
