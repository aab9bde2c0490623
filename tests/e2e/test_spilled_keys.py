"""Real servers with more keys than their capacity."""

from random import Random

import pytest
import redis

from redraft.cli.main import main
from support.image_corruption import corrupt_sample
from support.real_cluster import eventually

pytestmark = pytest.mark.slow

KEYS = 60_000
OPTIONS = ("--memory-capacity", "128mb", "--scrub-rate", "0", "--log-retain-entries", "1")


def name_of(number):
    """Long, so that few keys fill the memory."""
    return b"%d:" % number + b"k" * 1000


def value_of(number):
    return Random(number).randbytes(32)


def fill(client):
    for first in range(0, KEYS, 500):
        with client.pipeline(transaction=False) as pipeline:
            for number in range(first, first + 500):
                pipeline.set(name_of(number), value_of(number), ex=100_000)
            pipeline.execute()
    eventually(lambda: client.info("memory")["key_cache_spilled_keys"] > KEYS // 2)


def assert_has_all(client, lost=0):
    assert KEYS - lost <= client.dbsize() == len({*client.scan_iter(count=5000)}) <= KEYS
    numbers = range(0, KEYS, 61)
    found = client.mget(map(name_of, numbers))
    assert all(
        value == value_of(number) or (lost and value is None) for number, value in zip(numbers, found, strict=True)
    )
    assert client.info("memory")["key_cache_spilled_keys"] > KEYS // 2


def test_spilled_keys_survive_a_kill_a_backup_and_an_import(start, tmp_path):
    server = start(*OPTIONS)
    fill(server.client())
    digest = server.client().execute_command("DEBUG", "DIGEST")
    server.kill()
    server = start(*OPTIONS)
    assert_has_all(server.client())

    address = f"127.0.0.1:{server.port}"
    assert main(["backup", "-a", address, "--to", str(tmp_path / "backup")]) == 0
    assert main(["restore", "--from", str(tmp_path / "backup"), "--dir", str(tmp_path / "restored")]) == 0
    assert start("--dir", str(tmp_path / "restored"), *OPTIONS).client().execute_command("DEBUG", "DIGEST") == digest

    target = start("--dir", str(tmp_path / "target"), *OPTIONS)
    assert main(["import", f"redis://{address}", "-a", f"127.0.0.1:{target.port}", "--scan"]) == 0
    eventually(lambda: target.client().info("memory")["key_cache_spilled_keys"] > KEYS // 2)
    assert_has_all(target.client())


def test_a_single_node_stops_at_a_corrupt_spilled_key_and_repair_rebuilds_its_key_index(start, tmp_path):
    directory = tmp_path / "node"
    server = start("--dir", str(directory), *OPTIONS)
    fill(server.client())
    server.client().save()
    server.kill()
    corrupt_sample(directory, value_of(7)[8:24])

    server = start("--dir", str(directory), *OPTIONS)
    with pytest.raises(redis.ConnectionError):
        server.client(retry=None).get(name_of(7))
    assert server.process.wait() == 1
    server.wait_printed("redraft repair")
    assert start("--dir", str(directory), *OPTIONS, ready=False).process.wait() == 1

    assert main(["repair", str(directory), "--yes"]) in (0, 4)
    server = start("--dir", str(directory), *OPTIONS)
    assert server.client().info("memory")["key_cache_unindexed_shards"] == 0
    assert_has_all(server.client(), lost=20)
