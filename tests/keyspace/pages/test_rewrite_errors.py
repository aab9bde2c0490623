"""A flush into a new image has all pages or fails, even if a read error does not repeat."""

from __future__ import annotations

import pytest

from redraft.errors import CorruptDataError
from redraft.keyspace.cold.stored_pages import StoredPages
from redraft.keyspace.page_flush import UnreadablePageError
from support.pages import PagedShell


def test_a_branch_that_is_unreadable_once_fails_the_flush_and_loses_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_once(self, branch):
        monkeypatch.undo()
        raise CorruptDataError("a wrong checksum")

    shell = PagedShell(budget_bytes=1)
    shell("RPUSH", "k", *range(300))
    shell.restart()
    monkeypatch.setattr(StoredPages, "children_of", fail_once)
    with pytest.raises(UnreadablePageError, match="wrong checksum"):
        shell.image.flush(is_new_image=True)
    assert shell("LRANGE", "k", 0, -1) == [b"%d" % number for number in range(300)]
