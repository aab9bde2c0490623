"""The version is stated in `redraft/__init__.py`; files that cannot import it must agree."""

from pathlib import Path

import yaml

from redraft import __version__

KUBERNETES = Path(__file__).parents[1] / "contrib" / "kubernetes"


def test_the_manifests_name_this_version() -> None:
    assert yaml.safe_load((KUBERNETES / "chart/Chart.yaml").read_text())["appVersion"] == __version__
    for name in ("chart/values.yaml", "redraft.yaml"):
        assert f"image: redraft:{__version__}\n" in (KUBERNETES / name).read_text()
