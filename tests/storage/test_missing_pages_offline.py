"""`recover` and `repair` treat an image that lacks a page as corrupt, although its checksums are right."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from storage.test_image_repair import IMAGE, MEMBERS, delete_a_page, open_with_paged_list

from redraft.storage.directory import DataDirectory
from redraft.storage.image import Image
from support.command_line import redraft


def damaged_and_intact(open_node: Callable[..., Any], **settings: object) -> tuple[Path, Path]:
    """Two directories that differ only in one page."""
    node = open_with_paged_list(open_node, **settings)
    node.close()
    intact = shutil.copytree(node.path, node.path.with_name("intact"))
    with closing(Image(node.path / IMAGE)) as image:
        delete_a_page(image)
    return node.path, intact


def test_recover_prefers_an_intact_image(open_node: Callable[..., Any], tmp_path: Path) -> None:
    damaged, intact = damaged_and_intact(open_node, log_retain_entries=0)
    status, output = redraft("recover", "--dir", damaged, intact, "--to", tmp_path / "new", "--yes")
    assert (status, f"the one in {intact} is used" in output) == (0, True), output
    with closing(Image(tmp_path / "new" / IMAGE)) as new, closing(Image(intact / IMAGE)) as expected:
        assert [*new.verify()] == [*expected.verify()]


def test_recover_in_place_asks_for_a_repair(open_node: Callable[..., Any]) -> None:
    damaged, _ = damaged_and_intact(open_node)
    with DataDirectory(damaged) as directory:  # otherwise a single node has nothing to recover
        directory.set_identity(replace(directory.identity, outdated=True))
    status, output = redraft("recover", "--dir", damaged, "--yes")
    assert (status, f"redraft repair {damaged}" in output) == (0, True), output


@pytest.mark.parametrize(("retained", "members"), [(1000, MEMBERS), (0, [])], ids=["whole log", "compacted log"])
def test_repair_loses_the_value_only_if_the_log_was_compacted(
    open_node: Callable[..., Any], retained: int, members: list[bytes]
) -> None:
    damaged, _ = damaged_and_intact(open_node, log_retain_entries=retained)
    status, output = redraft("repair", damaged, "--yes")
    assert (status, "a page of its value is unreadable" in output) == (0, not members), output
    assert "of a large value is missing" in output
    assert open_node().call(b"LRANGE", b"list", b"0", b"-1") == members
