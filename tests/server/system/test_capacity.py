"""Detection of the memory that a container may use."""

from __future__ import annotations

from pathlib import Path

import pytest

from redraft.server.system.capacity import RUNTIME_BYTES, SHARES_VARIABLE, machine_bytes

LIMIT = 256 << 20


@pytest.mark.parametrize(
    ("membership", "files"),
    [
        ("0::/", {"memory.max": LIMIT}),
        ("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": LIMIT, "memory.max": 2 * LIMIT}),
        ("3:cpu:/a\n2:memory:/not/mounted", {"memory/memory.limit_in_bytes": LIMIT}),
    ],
)
def test_the_lowest_cgroup_limit_counts(tmp_path: Path, membership: str, files: dict[str, object]) -> None:
    for name, text in {"proc/self/cgroup": membership, **{f"sys/fs/cgroup/{k}": v for k, v in files.items()}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert machine_bytes(tmp_path) == LIMIT - RUNTIME_BYTES


def test_supervised_processes_share_the_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    total = machine_bytes() + RUNTIME_BYTES
    monkeypatch.setenv(SHARES_VARIABLE, "2")
    assert machine_bytes() == total // 2 - RUNTIME_BYTES
