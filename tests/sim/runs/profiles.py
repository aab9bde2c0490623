"""Profiles fix parameters that a seed would otherwise draw, to aim runs at one area (`tools/simulate --profile`).

A fixed parameter is still drawn, so the seed's other draws do not change. Profiles disable no checks.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from upgrade.releases import RELEASES

from sim.machines.events import MS, SECOND

PROFILES: dict[str, dict[str, Any]] = {
    # The base of every seeded bug. Turn a new workload off here, so that the seeds that detect them stay valid.
    "core": {
        "changes_replicas": False, "leaving_script_share": 0.0, "job_queues": False, "moving_gateway": False,
        "scenarios": False, "redis_8": False, "caching": False, "has_budgets": False, "copy_counts": (0, 3),
        "expiry_events": False, "search": False, "gateways": 0, "shared_keys": False,
        "upgrade_share": 0.2, "single_shard_upgrade_share": 0.0, "release_levels": (1, 18, 22),
        "upgrade_step_ns": 6 * SECOND, "slowdown": 1, "timings": ((100, 1000), (150, 1000), (50, 500)),
        "fault_intervals_ns": (SECOND // 2, 2 * SECOND, 6 * SECOND), "tags_names": False,
        "rounds": ("append", "register", "expiry", "queue", "rename", "wakeup", *["append"] * 4, "queue"),
    },
    # Three nodes, little load and every requested fault: the cheapest runs.
    "light": {
        "nodes": 3, "clients": 3, "client_pause_ns": 800 * MS, "streams": 0, "lockstep": False, "pubsub": False,
        "idle_periods": False, "full_disks": False, "evicts": False, "migrations": False, "fault_share": 1.0,
        "fault_interval_ns": 2 * SECOND, "clocks": "right", "transactions": False, "upgrade": False,
        "relaxed_pipelines": False, "gateways": 0, "shared_keys": False, "slowdown": 1, "job_queues": False,
    },
    # Mainly cross-shard transactions, with common faults and occasional migrations: cheap enough for long soaks.
    "transactions": {
        "node_counts": (3, 3, 3, 5), "shard_counts": (2, 3, 3, 4), "copy_counts": (0, 0, 3), "transactions": True,
        "caching": False,
        "clients": 1, "client_pause_ns": 4 * SECOND, "streams": 0, "lockstep": False, "pubsub": False,
        "idle_periods": False, "evicts": False, "relaxed_pipelines": False, "migration_workloads": False,
        "timings": ((300, 1200),), "times_differ": False, "round_interval_ns": 20 * SECOND,
        "commit_fault_interval_ns": 10 * SECOND, "fault_interval_ns": 15 * SECOND,
        "migration_interval_ns": 45 * SECOND, "replica_move_interval_ns": 60 * SECOND,
        "faults": {
            "commit_step", "kill", "power", "blackout", "stop", "pause", "halves", "one_way", "break", "transfer",
            "move",
        },
    },
    # Tiny value cache budgets, with every value type, common faults and occasional migrations: also for long soaks.
    "cold": {
        "has_budgets": True, "node_counts": (3, 3, 3, 5), "shard_counts": (1, 1, 2, 3), "copy_counts": (0, 0, 3),
        "transactions": True, "clients": 1, "client_pause_ns": 4 * SECOND, "value_pause_ns": 4 * SECOND, "streams": 0,
        "lockstep": False, "pubsub": False, "idle_periods": False, "evicts": False, "relaxed_pipelines": False,
        "migration_workloads": False, "upgrade": False, "timings": ((300, 1200),), "times_differ": False,
        "round_interval_ns": 60 * SECOND, "fault_interval_ns": 8 * SECOND, "migration_interval_ns": 30 * SECOND,
        "replica_move_interval_ns": 60 * SECOND, "log_retain_entries": 3, "caching": False,
        "faults": {
            "resize_cache", "kill", "power", "blackout", "stop", "pause", "halves", "transfer", "flush", "slow_disk",
            "move", "damage_cold", "damage_image",
        },
    },
    # Keys leave memory at every chance. Combine it with `cold` or any other profile.
    "spilled-keys": {"has_budgets": True, "spilled_keys": True, "upgrade": False},
    # Mainly expiring hash fields and the other Redis 8 commands, with common faults, migrations and upgrades.
    "redis8": {
        "redis_8": True, "node_counts": (3, 3, 3, 5), "shard_counts": (1, 2, 2, 3), "copy_counts": (0, 0, 3),
        "transactions": False, "clients": 1, "client_pause_ns": 4 * SECOND, "streams": 0, "lockstep": False,
        "evicts": False, "relaxed_pipelines": False, "migration_workloads": False, "timings": ((300, 1200),),
        "times_differ": False, "fault_interval_ns": 6 * SECOND, "migration_interval_ns": 15 * SECOND, "caching": False,
        "faults": {
            "resize_cache", "kill", "power", "blackout", "stop", "pause", "halves", "transfer", "flush", "slow_disk",
            "move",
        },
    },
    # Two clusters (`sim.standby`), with common faults and occasional migrations. For long soaks, put "light" first.
    "standby": {
        "standby": True, "evicts": False, "migrations": True, "migration_workloads": False, "clients": 1,
        "client_pause_ns": 4 * SECOND, "slowdown": 6, "timings": ((400, 1600),), "times_differ": False,
        "fault_interval_ns": 15 * SECOND, "commit_fault_interval_ns": 40 * SECOND, "shard_counts": (1, 1, 2, 2, 3),
        "migration_interval_ns": 40 * SECOND, "replica_move_interval_ns": 60 * SECOND, "upgrade_step_ns": 20 * SECOND,
        "faults": {
            "commit_step", "kill", "power", "blackout", "stop", "pause", "halves", "one_way", "break", "break_clients",
            "transfer", "flush", "slow_disk", "move", "resize_cache", "link", "switchover_step",
        },
    },
    # These follow "standby".
    "fixed-roles": {"changes_roles": False},
    "large-moves": {"stages_renames": True, "shifts_deadlines": True},
    "role-changes": {"changes_roles": True},
    "switchovers": {"changes_roles": True, "procedures": ("switch_over",), "procedure_interval_ns": 3 * SECOND},
    "promotions": {"changes_roles": True, "procedures": ("promote",), "procedure_interval_ns": 5 * SECOND},
    "outages": {"procedures": ("outage",), "procedure_interval_ns": 5 * SECOND, "retained_effects_bytes": 20_000},
    "silent-nodes": {"procedures": ("silence",), "procedure_interval_ns": SECOND, "timings": ((100, 500),)},
    "psync": {"psync": True},
    "moving-gateway": {"changes_roles": True, "moving_gateway": True},
    "idle-accounts": {"account_pause_ns": 20 * SECOND, "poll_interval_factor": 4},
    "real-polls": {"poll_interval_factor": 1},
    "busy-accounts": {"account_pause_ns": SECOND},
    "all-faults": {"faults": set()},
    "replica-counts": {"changes_replicas": True},
    # The features of `sim.runs.feature_pairs` at once, with few faults. Add --shards and --copies.
    "all-features": {
        "gateways": 1, "migrations": True, "transactions": True, "shared_keys": True, "has_budgets": True,
        "search": True, "upgrade": True, "initial_level": RELEASES[-1].level, "upgrade_step_ns": 20 * SECOND,
        "paged_value_sizes": (1, 30), "burst_interval_ns": 2 * SECOND, "slowdown": 8, "clients": 1, "streams": 0,
        "evicts": False, "relaxed_pipelines": False, "migration_workloads": False, "expiry_events": False,
        "redis_8": False, "caching": False, "pubsub": False, "lockstep": False, "idle_periods": False,
        "full_disks": False, "timings": ((300, 1200),), "times_differ": False, "fault_interval_ns": 3 * SECOND,
        "replica_move_interval_ns": 20 * SECOND, "faults": {"resize_cache", "kill", "transfer", "flush", "sick_node"},
    },
    "job-queues": {"job_queues": True, "evicts": False},
    # Silences that end long before the links close, so that only the rules for a silent node protect the jobs.
    "open-links": {
        "stall_timeout_ms": 30_000, "silence_interval_ns": 3 * SECOND, "timings": ((50, 500),), "times_differ": False,
        "gateways": 1,
    },
    "search": {"search": True, "evicts": False},
    "gateways": {"gateways": 2, "pubsub": True},
    "shared-keys": {"shared_keys": True, "transactions": True},
    "caching": {"caching": True},
    # These two check rules that hold only without failures; use them with `--only transfer`.
    "shared-port": {"shares_port": True},
    "exact-invalidations": {"exact_invalidations": True, "migrations": True, "migration_interval_ns": 4 * SECOND},
    "noloop": {"tracking_mode": "BCAST PREFIX cached: NOLOOP", "own_write_share": 1.0},
    "budgets": {"has_budgets": True},
    "pages": {"has_budgets": True, "paged_value_sizes": (1, 1, 1, 30, 400)},
    "stream-consumers": {"has_budgets": True, "has_crowd": True},
    "busy-values": {"value_pause_ns": 200 * MS},
    # To follow "light": overlapping rounds of transactions and little else.
    "contention": {
        "transactions": True, "clients": 1, "round_interval_ns": SECOND, "commit_fault_interval_ns": 2 * SECOND,
        "migration_workloads": False, "timings": ((250, 1000),), "times_differ": False, "client_pause_ns": 4 * SECOND,
    },
    "pools": {"pools_eagerly": True},
    "divided-batches": {"probed_units": 0, "rounds": ("queue", "queue", "append"), "gateways": 1},
    "rare-rounds": {"round_interval_ns": 60 * SECOND, "burst_interval_ns": 20 * SECOND, "migration_workloads": False},
    "tight-races": {"round_interval_ns": 400 * MS, "round_pause_ns": 10 * MS},
    "lost-votes": {"commit_steps": ("Vote",), "commit_faults": ("freeze",)},
    "key-locks": {"rounds": ("wide", "renewal")},
    "appends": {"rounds": ("append",)},
    "tagged": {"rounds": ("tagged", "tagged", "append")},
    "point-reads": {"rounds": ("append",), "append_operations": ("multi", "gets", "gets")},
    "snapshot-reads": {"rounds": ("append",), "append_operations": ("single", "mget", "mget")},
    "pipelines": {"rounds": ("append",), "append_operations": ("pipeline", "pipeline", "gets")},
    "watches": {"rounds": ("append",), "append_operations": ("watch",)},
    "queues": {"rounds": ("queue",)},
    "wakeups": {"rounds": ("wakeup",)},
    "expiry": {"rounds": ("expiry",)},
    "prepare-crashes": {"commit_steps": ("PREPARE", "Vote"), "commit_faults": ("crash", "disconnect")},
    "late-submits": {"commit_steps": ("Submit PREPARE",), "commit_faults": ("delay",)},
    "late-decisions": {"commit_steps": ("Decide",), "commit_faults": ("delay", "crash")},
    "lock-crashes": {"commit_steps": ("Granted",), "commit_faults": ("crash",)},
    "deposed-holders": {"commit_steps": ("Submit READ",), "commit_faults": ("freeze",)},
    "eviction": {"evicts": True, "shard_counts": (2, 3, 4)},
    "pubsub": {"pubsub": True},
    "upgrade": {"upgrade": True},
    **{f"upgrade-from-{each.level}": {"upgrade": True, "initial_level": each.level} for each in RELEASES},
    "relaxed-pipelines": {"relaxed_pipelines": True},
    "full-disks": {"full_disks": True},
    "one-node": {"nodes": 1},
    "two-nodes": {"nodes": 2},
    "spare-nodes": {"spare_nodes": 3},
    "idle": {"clients": 1, "client_pause_ns": 4 * SECOND},
    "idle-values": {"value_pause_ns": 15 * SECOND},
    "busy": {"clients": 5, "client_pause_ns": 100 * MS},
    "frequent-faults": {"fault_interval_ns": SECOND // 2},
    "migrations": {"migrations": True},
    "frequent-migrations": {"migration_interval_ns": 4 * SECOND},
    "frequent-replica-moves": {"replica_move_interval_ns": 2 * SECOND},
    "expiry-events": {"expiry_events": True, "migrations": True, "migration_interval_ns": 4 * SECOND, "evicts": False},
    "late-ownership": {"migration_fault": "_at_move_come_late"},
    "late-evictions": {"eviction_delay_ns": 300 * MS, "hash_rewrite_share": 1.0},
    "registers": {"key_kinds": ("register",)},
    "scripts": {"script_share": 0.9, "lockstep": True},
    "leaving-scripts": {"streams": 2, "leaving_script_share": 0.5},
    "counters": {"key_kinds": ("counter",)},
    "mixed-timeouts": {"pre_vote": True, "times_differ": True},
    "no-pre-vote": {"pre_vote": False},
    "wall-time": {"clocks": "wall time"},
    "wrong-clocks": {"clocks": "few wrong"},
    "rare-flushes": {"rare_flushes": 1.0},
    "short-logs": {"log_retain_entries": 0, "flush_log_bytes": 500, "rare_flushes": 0.0},
}  # fmt: skip
_fixed: dict[str, Any] = {}


def use_profiles(names: Iterable[str]) -> None:
    """Apply these profiles to all runs in this process. Later ones override earlier ones."""
    _fixed.clear()
    for name in names:
        _fixed.update(PROFILES[name])


@contextmanager
def overriding(parameters: dict[str, Any]) -> Iterator[None]:
    """Fix some parameters for a while, whatever the profiles say."""
    before = dict(_fixed)
    _fixed.update(parameters)
    try:
        yield
    finally:
        _fixed.clear()
        _fixed.update(before)


def has_standby() -> bool:
    """Whether runs have two clusters."""
    return parameter("standby", False)


def draws_scenarios() -> bool:
    """Whether a seed may draw rare scenarios, such as user changes or long jobs, that `--only` did not ask for."""
    return parameter("scenarios", True)


def parameter[T](name: str, drawn: T) -> T:
    """Return the value that a profile fixes, or else the drawn one."""
    value: T = _fixed.get(name, drawn)
    return value
