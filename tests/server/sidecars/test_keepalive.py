"""Keepalive fallbacks on systems that lack the preferred facilities."""

from __future__ import annotations

import mmap
import os

import pytest

from redraft.server.sidecars.keepalive import _memory_file


@pytest.mark.parametrize("has_memfd", [True, False])
def test_shared_memory_works_with_an_old_c_library(monkeypatch: pytest.MonkeyPatch, has_memfd: bool) -> None:
    if not has_memfd:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    descriptor = _memory_file()
    try:
        os.ftruncate(descriptor, 8)
        with mmap.mmap(descriptor, 8) as ours, mmap.mmap(descriptor, 8) as theirs:
            ours[:2] = b"up"
            assert theirs[:2] == b"up"
        assert not os.get_inheritable(descriptor)
        assert not os.fstat(descriptor).st_nlink
    finally:
        os.close(descriptor)
