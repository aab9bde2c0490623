"""The value cache's option and statistics."""

from __future__ import annotations

import pytest

from redraft.features.monitoring.metrics import scrape
from support.shards import ShardedWorld
from support.world import Client, World


def memory(client: Client) -> dict[str, str]:
    return dict(line.split(":") for line in client("INFO memory").decode().splitlines()[1:])


def test_info_and_metrics_report_cold_values_and_the_hit_rate(monkeypatch: pytest.MonkeyPatch) -> None:
    world = ShardedWorld(value_cache_size=1)
    monkeypatch.setattr(type(world.node.process), "rss_bytes", lambda self: 1 << 20)
    client = world.connect()
    client("MSET", "a", "v" * 10_000, "b", "v" * 10_000)
    world.finish()
    client.pipeline("CONFIG SET value-cache-size 1mb", "CONFIG RESETSTAT")
    for key in ("a", "a", "a", "a", "missing"):
        client("GET", key)
    info = memory(client)
    counts = ("limit_bytes", "cold_values", "hits", "misses", "hit_rate")
    assert [info[f"value_cache_{name}"] for name in counts] == ["1048576", "1", "3", "1", "0.7500"]
    cold = int(info["value_cache_cold_bytes"])
    assert 10_000 <= cold == int(info["value_cache_resident_bytes"]) < 10_100
    assert int(info["used_memory_rss"]) - int(info["mem_fragmentation_bytes"]) == int(info["allocator_allocated"])
    other_bytes = world.node.process.startup_rss_bytes + int(info["mem_clients_normal"])
    assert int(info["allocator_allocated"]) == other_bytes + int(info["used_memory"]) - cold
    metrics = {family.metric.name: family.samples for family in scrape(world.node) if family}
    assert metrics["redraft_value_cache_cold_bytes"] == [((), cold)]
    assert metrics["redraft_value_cache_hit_ratio"] == [((), 0.75)]
    client("CONFIG RESETSTAT")
    assert [memory(client)[f"value_cache_{name}"] for name in counts] == ["1048576", "1", "0", "0", "1.0000"]


@pytest.mark.parametrize("word", ["0", "", "-1", "50%", "1.5gb", "large"])
def test_an_invalid_size_is_refused(word: str) -> None:
    client = World().connect()
    assert "must be 'auto' or a memory value above 0" in str(client("CONFIG", "SET", "value-cache-size", word))
    assert client("CONFIG GET value-cache-size")[1] == b"auto"
