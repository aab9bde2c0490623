"""Simulated upgrades start at the feature levels of the releases, and raise the level."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from redraft.levels import FIRST
from sim.machines.events import MS, SECOND
from sim.runs.cluster import Cluster
from sim.runs.profiles import use_profiles
from sim.runs.run import Run
from sim.workloads.single_request import SingleRequest


@pytest.fixture(autouse=True)
def _reset_profiles() -> Iterator[None]:
    yield
    use_profiles([])


@pytest.mark.parametrize(("shards", "levels"), [(1, {1, 18, 22, 29, 35}), (2, {18, 22, 29, 35})])
def test_upgrades_start_at_released_levels(shards: int, levels: set[int]) -> None:
    use_profiles(["redis8", "upgrade"])
    runs = [Run(seed, shards=shards) for seed in range(30)]
    assert {run.cluster.initial_level for run in runs if run.upgrade} == levels


def levels_of_a_run(seed: int) -> set[int]:
    run, seen = Run(seed), set[int]()

    def sample(_: object) -> None:
        seen.update(each.node.config.metadata.level for each in run.cluster.up() if each.node.config.metadata.version)
        run.cluster.events.after(100 * MS, sample)

    sample(None)
    run.go(8 * SECOND)
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("level", [1, 18, 22])
def test_a_cluster_runs_at_the_released_level_and_then_at_a_higher_one(level: int) -> None:
    """In some seeds, faults delay the bootstrap until after the upgrade."""
    use_profiles(["redis8", "light", "idle", f"upgrade-from-{level}"])
    assert any(level in seen and max(seen) > level for seen in map(levels_of_a_run, range(2, 6)))


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("name", ["SCRIPT", "FUNCTION"])
def test_flushing_scripts_logs_nothing_that_the_first_release_lacks(name: str) -> None:
    cluster = Cluster(3, 1)
    cluster.initial_level = FIRST
    for machine in cluster.machines.values():
        machine.level = FIRST
    cluster.start()
    cluster.settle(10 * SECOND)
    replies: list[object] = []
    SingleRequest(cluster, cluster.up()[0], (name, "FLUSH"), replies.append)
    cluster.run(SECOND)
    assert replies == [b"OK"]
