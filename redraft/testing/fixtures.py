"""A pytest plugin. Enable it with `pytest_plugins = ["redraft.testing.fixtures"]` in the top `conftest.py`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from redraft.testing.nodes import Cluster, Node, cluster, node


@pytest.fixture
def redraft_options() -> dict[str, Any]:
    """Keyword arguments for `redraft_node` and `redraft_cluster`. Override or parametrize this fixture."""
    return {}


@pytest.fixture
def redraft_node(tmp_path: Path, redraft_options: dict[str, Any]) -> Iterator[Node]:
    """A new single node."""
    with node(**{"directory": tmp_path / "redraft-node", **redraft_options}) as running:
        yield running


@pytest.fixture
def redraft_cluster(tmp_path: Path, redraft_options: dict[str, Any]) -> Iterator[Cluster]:
    """A new cluster of three members and a gateway."""
    with cluster(**{"directory": tmp_path / "redraft-cluster", "gateway": True, **redraft_options}) as running:
        yield running
