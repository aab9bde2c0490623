"""`redraft server` reports success only for a configuration that can start."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from redraft.__main__ import main


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ("--rename-command flushal x", "No such command"),
        ("--dir {}/file", "is not a directory"),
        ("--logfile {}", "is a directory"),
        ("--http-port 6379", "both need port 6379"),
        ("--processes 2 --http-port 6381", "both need port 6381"),
        ("--processes 2 --port 0", "set port or tls-port"),
        ("--processes 2 --port 65534", "exceed 65535"),
        ("--processes 2 --bind *", "--announce-address"),
        ("--initial-cluster 1=127.0.0.1:1 --node-id 2", "has no node 2"),
        ("--cluster-secret s --require-bootstrap yes", "--bootstrap"),
        ("--cluster-secret s --require-bootstrap yes --processes 2", "--bootstrap"),
    ],
)
def test_a_start_that_would_fail_is_reported(
    redraft: Callable[..., Any], tmp_path: Path, options: str, reason: str
) -> None:
    (tmp_path / "file").touch()
    result = redraft("server", "--dir", tmp_path / "data", *options.format(tmp_path).split(), "--check-config")
    assert result.status != 0
    assert reason in result.err
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize("has_boto3", [True, False])
def test_a_bucket_without_boto3_is_a_warning(redraft, tmp_path, monkeypatch, has_boto3):
    if not has_boto3:
        monkeypatch.setitem(sys.modules, "boto3", None)
    result = redraft("server", "--dir", tmp_path, "--archive-log", "S3://bucket/prefix", "--check-config")
    assert (result.status, "pip install boto3" in result.out) == (0, not has_boto3)


@pytest.mark.parametrize("mode", ["always", "everysec", "no"])
def test_lower_durability_is_a_warning(redraft: Callable[..., Any], tmp_path: Path, mode: str) -> None:
    result = redraft("server", "--dir", tmp_path, "--appendfsync", mode, "--check-config")
    assert result.status == 0
    assert (f"warning: appendfsync {mode} lowers durability" in result.out) == (mode != "always")


@pytest.mark.parametrize(
    ("options", "ignored"),
    [
        ("--scan-order key", []),
        ("--scan-order key --initial-shards 2", ["scan-order"]),
        ("--scan-order key --processes 2", ["scan-order"]),
        ("--replicaof 127.0.0.1 1", ["replicaof"]),
    ],
)
def test_options_without_effect_are_named(
    redraft: Callable[..., Any], tmp_path: Path, options: str, ignored: list[str]
) -> None:
    result = redraft("server", "--dir", tmp_path, *options.split(), "--check-config")
    assert result.status == 0
    assert [line.split()[0] for line in result.lines if "has no effect" in line] == ignored


def test_a_password_is_not_a_help_flag(redraft: Callable[..., Any]) -> None:
    assert "requirepass -h" in redraft("server", "--requirepass", "-h", "--print-config").lines


def test_unsupported_systems_get_a_one_line_error(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "platform", "darwin")
    assert main() == 1
    [line] = capsys.readouterr().err.splitlines()
    assert "Linux is required" in line
