"""The alerts and dashboard in conf/ use existing metrics, and every alert is documented and fires."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from redraft.common.metric import HISTOGRAM
from redraft.features.monitoring.metrics import METRICS

ROOT = Path(__file__).parents[1]
RULES, DASHBOARD = ROOT / "conf/prometheus/redraft.rules.yml", ROOT / "conf/grafana/redraft.json"
needs_promtool = pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")

Series = dict[str, tuple[str, str]]
"""By series, its values in a healthy and in a faulty cluster. They are in promtool's notation, one per minute."""
RISES, FALLS = ("0x20", "1x20"), ("1x20", "0x20")


def slow(histogram: str) -> Series:
    return {
        f'redraft_{histogram}_duration_seconds_bucket le="{bound}"': ("0+9x20", faulty)
        for bound, faulty in (("0.01", "0x20"), ("8", "0+9x20"), ("+Inf", "0+9x20"))
    }


FAULTS: dict[str, Series] = {
    "RedraftNodeDown": {"up": FALLS},
    "RedraftClusterMissing": {"up": ("1x20", "1 stale"), "redraft_ready": ("1x20", "1 stale")},
    "RedraftReplicaUnreachable": {
        'redraft_shard_replicas shard="1"': ("3x20", "3x20"),
        'redraft_shard_replicas_reachable shard="1"': ("3x20", "2x20"),
    },
    "RedraftNodeStalled": {'redraft_node_stalled node="1" cause="disk"': RISES},
    "RedraftNodeSlow": {'redraft_node_slow node="1" cause="cpu"': RISES},
    "RedraftNotReady": {"redraft_ready": FALLS},
    "RedraftNoLeader": {'redraft_shard_has_leader shard="1"': FALLS},
    "RedraftElections": {'redraft_shard_term shard="1"': ("1x10 2x10", "1+1x20")},
    "RedraftFollowerBehind": {"redraft_follower_lag_entries": ("1000x20", "1001x20")},
    "RedraftDiskNearlyFull": {"redraft_disk_free_ratio": ("0.11x20", "0.09x20")},
    "RedraftCorruption": {"redraft_corruptions_total": ("0x20", "0x10 1x10")},
    "RedraftDiskSlow": slow("fsync"),
    "RedraftArchiveFailing": {"redraft_archive_failing": RISES},
    "RedraftStandbyBehind": {"redraft_standby_lag_seconds": ("1x20", "0+60x20")},
    "RedraftStandbyDisconnected": {'redraft_standby_state state="disconnected"': RISES},
    "RedraftFenced": {'redraft_standby_role role="fenced"': RISES},
    "RedraftMemoryNearlyFull": {
        'redraft_shard_memory_bytes shard="1"': ("95x20", "95x20"),
        "redraft_memory_limit_bytes": ("0x20", "100x20"),
    },
    "RedraftOutOfMemory": {"redraft_out_of_memory": RISES},
    "RedraftHeldUp": slow("tick"),
    "RedraftRequestsSlow": slow("request"),
    "RedraftRequestsStalled": slow("request"),
    "RedraftClockWrong": {"redraft_clock_offset_seconds": ("0.5x20", "-2x20")},
    "RedraftClientsRefused": {"redraft_connections_rejected_total": ("5x20", "0+1x20")},
    "RedraftTransactionUndecided": {"redraft_cross_shard_oldest_undecided_seconds": ("1x20", "11x20")},
    "RedraftCertificateExpiring": {'redraft_certificate_expiring option="tls-cert-file"': RISES},
}


@pytest.mark.parametrize("path", [RULES, DASHBOARD], ids=lambda path: path.name)
def test_all_referenced_metrics_exist(path: Path) -> None:
    there = {each.name + ("_bucket" if each.kind == HISTOGRAM else "") for each in METRICS}
    expressions = re.findall(r'(?:expr: |"expr": ")(.*)', path.read_text())
    named = {name for each in expressions for name in re.findall(r"\b(?:redraft|process)_\w+", each)}
    assert len(named) > 8
    assert named <= there


def test_the_documentation_has_all_alerts() -> None:
    alerts = re.findall(r"alert: (\w+)", RULES.read_text())
    assert alerts
    manual = (ROOT / "docs/reference/monitoring.md").read_text()
    assert re.findall(r"^\| `(Redraft\w+)`", manual, re.MULTILINE) == alerts


@needs_promtool
def test_prometheus_accepts_the_rules() -> None:
    done = subprocess.run(["promtool", "check", "rules", RULES], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_every_alert_has_a_fault_that_tests_it() -> None:
    assert {*re.findall(r"alert: (\w+)", RULES.read_text())} == FAULTS.keys()


@pytest.mark.slow(quick_cases=1)
@needs_promtool
@pytest.mark.parametrize(
    ("common", "healthy", "faulty"),
    [
        ('instance="a"', 'job="redraft-b"', 'job="redraft"'),
        ('job="redraft"', 'cluster="a"', 'cluster="b"'),
        ('job="db-nodes",container="redraft"', 'namespace="a"', 'namespace="b"'),
    ],
    ids=["jobs", "labels", "helm releases"],
)
def test_alerts_fire_only_for_the_faulty_of_two_clusters(
    common: str, healthy: str, faulty: str, tmp_path: Path
) -> None:
    tests = []
    for alert, series in FAULTS.items():
        inputs = [{"series": 'up{job="unrelated"}', "values": "0x20"}]
        for words, both in series.items():
            name, *labels = words.split()
            for cluster, values in zip((healthy, faulty), both, strict=True):
                inputs.append({"series": f"{name}{{{','.join((common, cluster, *labels))}}}", "values": values})
        check = {
            "expr": f'count by ({faulty.partition("=")[0]}) (ALERTS{{alertname="{alert}",alertstate="firing"}})',
            "eval_time": "20m",
            "exp_samples": [{"labels": f"{{{faulty}}}", "value": 1}],
        }
        tests.append({"interval": "1m", "input_series": inputs, "promql_expr_test": [check]})
    (path := tmp_path / "tests.json").write_text(json.dumps({"rule_files": [str(RULES)], "tests": tests}))
    done = subprocess.run(["promtool", "test", "rules", path], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
