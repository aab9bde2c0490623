"""The version is stated in `redraft/__init__.py`; files that cannot import it must agree."""

import yaml
from upgrade.releases import RELEASES, ROOT

from redraft import __version__
from redraft.levels import NEWEST

KUBERNETES = ROOT / "contrib" / "kubernetes"


def test_the_manifests_name_this_version() -> None:
    chart = yaml.safe_load((KUBERNETES / "chart/Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == __version__
    for name in ("chart/values.yaml", "redraft.yaml"):
        assert f"image: redraft:{__version__}\n" in (KUBERNETES / name).read_text()


def test_no_release_has_this_version() -> None:
    assert __version__ not in {release.version for release in RELEASES}


def test_the_upgrade_guide_lists_every_release_and_this_version() -> None:
    guide = (ROOT / "docs/reference/upgrading.md").read_text()
    assert f"| {__version__}, this version | {NEWEST} |" in guide
    for release in RELEASES:
        assert f"| {release.version}, commit `{release.commit}` | {release.level} |" in guide
