"""The alerts and dashboard in conf/ use existing metrics, and every alert is documented."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from redraft.common.metric import HISTOGRAM
from redraft.node.status.metrics import METRICS

ROOT = Path(__file__).parents[1]
RULES, DASHBOARD = ROOT / "conf/prometheus/redraft.rules.yml", ROOT / "conf/grafana/redraft.json"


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
    assert re.findall(r"^\| `(Redraft\w+)`", (ROOT / "docs/monitoring.md").read_text(), re.MULTILINE) == alerts


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
def test_prometheus_accepts_the_rules() -> None:
    done = subprocess.run(["promtool", "check", "rules", RULES], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
