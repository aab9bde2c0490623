"""The system facilities that keepalives use, and their fallbacks."""

from __future__ import annotations

import mmap
import os
from unittest import mock

import pytest

from redraft.server.sidecars.keepalive import _memory_file
from redraft.server.sidecars.keepalive_main import is_stopped


@pytest.mark.parametrize("state", "RSDTt")
def test_only_a_signal_or_a_tracer_stops_a_process(state: str) -> None:
    with mock.patch("builtins.open", mock.mock_open(read_data=f"7 (a) T (b) {state} 1 7".encode())):
        assert is_stopped(7) == (state in "Tt")


def test_a_process_that_proc_does_not_show_counts_as_running() -> None:
    assert not is_stopped(0)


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
