"""The shipped systemd unit and Helm chart."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

CONTRIB = Path(__file__).parents[1] / "contrib"
needs_helm = pytest.mark.skipif(shutil.which("helm") is None, reason="helm is not installed")


def render(*options: str) -> list[Any]:
    command = ["helm", "template", "redraft", str(CONTRIB / "kubernetes/chart"), *options]
    return list(yaml.safe_load_all(subprocess.check_output(command)))


@pytest.mark.parametrize("name", ["systemd/redraft.service", "kubernetes/redraft.yaml"])
@pytest.mark.parametrize("option", ["--require-bootstrap yes", "--enable-debug-command no"])
def test_deployments_use_the_strict_settings(name: str, option: str) -> None:
    assert option in (CONTRIB / name).read_text()


@needs_helm
def test_the_manifest_is_the_default_output_of_the_chart() -> None:
    assert render() == list(yaml.safe_load_all((CONTRIB / "kubernetes/redraft.yaml").read_text()))


@needs_helm
def test_prometheus_is_admitted_and_needs_only_the_documented_secret() -> None:
    objects = {each["kind"]: each for each in render("--set", "serviceMonitor=true,prometheusNamespace=metrics")}
    assert objects["ServiceMonitor"]["spec"]["endpoints"] == [
        {"port": "http", "authorization": {"type": "Bearer", "credentials": {"name": "redraft", "key": "password"}}}
    ]
    assert objects["NetworkPolicy"]["spec"]["ingress"][1] == {
        "from": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "metrics"}}}],
        "ports": [{"port": "http", "protocol": "TCP"}],
    }


@needs_helm
def test_the_zone_label_is_used_for_spreading_and_for_the_lookup() -> None:
    objects = {
        each["kind"]: each for each in render("--set", "zones.label=rack,zones.lookup=true", "--namespace", "db")
    }
    pod = objects["StatefulSet"]["spec"]["template"]["spec"]
    assert [each["topologyKey"] for each in pod["topologySpreadConstraints"]] == ["rack"]
    assert '--label "rack"' in pod["containers"][0]["command"][2]
    assert "MACHINE" in [each["name"] for each in pod["containers"][0]["env"]]
    assert objects["ClusterRoleBinding"]["subjects"][0]["namespace"] == "db"


@needs_helm
@pytest.mark.parametrize("options", [(), ("--set", "zones=null")])
def test_by_default_the_chart_needs_no_cluster_wide_rights(options: tuple[str, ...]) -> None:
    assert [each for each in render(*options) if each["kind"].startswith("Cluster")] == []


def container(*options: str) -> Any:
    (stateful_set,) = (each for each in render(*options) if each["kind"] == "StatefulSet")
    return stateful_set["spec"]["template"]["spec"]["containers"][0]


@needs_helm
def test_options_and_variables_of_any_type_become_strings(tmp_path: Path) -> None:
    (values := tmp_path / "values.yaml").write_text(
        "options: [--maxmemory, 10737418240, --advertise-cluster, no, --max-clock-drift, 0.5, --zone, '']\n"
        "env: [{name: AWS_MAX_ATTEMPTS, value: 3}]\n"
        "envFrom: [{secretRef: {name: aws}}]\n"
    )
    found = container("--values", str(values))
    assert found["args"][5::2] == ["10737418240", "no", "0.5", ""]
    assert found["env"][-1] == {"name": "AWS_MAX_ATTEMPTS", "value": "3"}
    assert found["envFrom"] == [{"secretRef": {"name": "aws"}}]


@needs_helm
def test_the_recommended_settings_apply_only_on_request() -> None:
    assert "--recommended" not in container()["args"]
    assert container("--set", "recommended=true,options=null")["args"][-2:] == ["--recommended", "yes"]


def test_the_image_has_s3_and_listens_on_both_ip_versions() -> None:
    text = (CONTRIB / "Containerfile").read_text()
    assert "/source[s3]" in text
    assert '"--bind", "*", "-::*"' in text
    assert "--bind ${BIND:-* -::*}" in (CONTRIB / "kubernetes/redraft.yaml").read_text()


@pytest.mark.parametrize("name", ["redraft", "redraft-backup"])
def test_units_have_a_static_user_so_that_their_directory_may_be_a_mount_point(name: str) -> None:
    lines = (CONTRIB / f"systemd/{name}.service").read_text().splitlines()
    assert [each for each in lines if each.startswith(("User=", "DynamicUser="))] == [f"User={name}"]
