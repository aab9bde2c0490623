"""Draws the features of a run independently of each other (swarm testing).

Many faults need several features at once, so no feature waits for another or for a profile. Each is also left out of
many runs, which keeps runs cheap and lets the remaining features reach deeper states. `sim.runs.feature_pairs` measures
which of them really met.

Every draw has its own generator, so a new feature changes no other. Turn it off in the profile `core`.
"""

from __future__ import annotations

from random import Random
from typing import NamedTuple

from sim.runs.profiles import parameter

SHARD_COUNTS = (1, 1, 1, 2, 2, 3, 3, 4)
COPY_COUNTS = (0, 0, 0, 0, 0, 0, 3, 3, 2, 1)
"""Replicas per shard; 0 means all nodes."""
GATEWAY_COUNTS = (0, 0, 0, 1, 1, 1, 2)
FULL_LOAD_SHARE = 0.1
"""Fraction of runs whose workloads all go at full speed, however many they are."""


class Features(NamedTuple):
    """The optional parts of a run. Its faults are drawn by `sim.faults.chaos`."""

    gateways: int
    migrations: bool
    """With one shard, these begin with a split."""
    cross_slot: bool
    """The workload of `sim.workloads.cross_slot`, if there are migrations."""
    expiry_events: bool
    """The workload of `sim.workloads.expiry_events`, if there are migrations."""
    transactions: bool
    """The cross-shard workloads, if the run ever has several shards."""
    shared_keys: bool
    budgets: bool
    """Cold and paged values."""
    spilled_keys: bool
    """Tiny limits for the keys in memory, if there are budgets."""
    search: bool
    """JSON documents and indexes."""
    upgrade: bool
    redis_8: bool
    caching: bool
    pubsub: bool
    full_disks: bool
    idle_periods: bool
    lockstep: bool
    job_queues: bool


def draw_shards(seed: int) -> int:
    """Return the initial number of shards."""
    return Random(f"{seed}/shards").choice(parameter("shard_counts", SHARD_COUNTS))


def draw_copies(seed: int) -> int:
    """Return the replicas per shard; 0 means all nodes."""
    return Random(f"{seed}/copies").choice(parameter("copy_counts", COPY_COUNTS))


def draw_slowdown(seed: int, features: Features, shards: int) -> int:
    """Return the factor for the pauses between a workload's bursts, so that many workloads cost little more than one.
    Requests within a burst stay as close together, and race as often."""
    has_rounds = features.transactions and (shards > 1 or features.migrations)
    workloads = 1 + sum((has_rounds, features.shared_keys, features.budgets, features.search, features.redis_8))
    return parameter("slowdown", 1 if Random(f"{seed}/load").random() < FULL_LOAD_SHARE else workloads)


def draw_features(seed: int, shards: int) -> Features:
    """Return the features of a seed, unless profiles fix them."""

    def chance(purpose: str) -> float:
        return Random(f"{seed}/{purpose}").random()

    migrations = parameter("migrations", chance("slots") < (0.85 if shards > 1 else 0.1))
    upgrade_share = parameter("upgrade_share", 0.35)
    if shards == 1 and not migrations:
        upgrade_share = parameter("single_shard_upgrade_share", upgrade_share)
    options = Random(f"{seed}/transaction options")
    return Features(
        gateways=parameter("gateways", Random(f"{seed}/gateway count").choice(GATEWAY_COUNTS)),
        migrations=migrations,
        cross_slot=chance("relaying") < 0.8,
        expiry_events=parameter("expiry_events", chance("expiry events") < 0.3),
        upgrade=parameter("upgrade", options.random() < upgrade_share),
        transactions=parameter("transactions", options.random() < 0.8),
        shared_keys=parameter("shared_keys", chance("has shared keys") < 0.7),
        budgets=parameter("has_budgets", chance("budgets") < 0.35),
        spilled_keys=parameter("spilled_keys", chance("spilled keys") < 0.6),
        search=parameter("search", chance("search") < 0.35),
        redis_8=parameter("redis_8", chance("redis 8") < 0.3),
        caching=parameter("caching", chance("caching") < 0.25),
        pubsub=parameter("pubsub", chance("talk") < 0.2),
        full_disks=parameter("full_disks", chance("filling") < 0.2),
        idle_periods=parameter("idle_periods", chance("silences") < 0.4),
        lockstep=parameter("lockstep", chance("choirs") < 0.6),
        job_queues=parameter("job_queues", chance("job queues") < 0.5),
    )
