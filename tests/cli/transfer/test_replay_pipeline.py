"""The replay pipeline of one shard matches replies to requests."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from redraft.cli.common.client import RefusedError
from redraft.cli.transfer.replay_pipeline import ReplayPipeline
from redraft.resp.client import ErrorReply


class Node:
    """A fake that returns scripted replies."""

    def __init__(self, *replies: object) -> None:
        self.replies = [*replies]
        self.sent: list[bytes] = []

    def __call__(self, *words: str | bytes) -> object:
        return None  # there is no marker

    def send(self, data: bytes) -> None:
        self.sent.append(data)

    def read(self) -> object:
        return self.replies.pop(0)


def test_a_batch_completes_even_if_every_command_is_rejected() -> None:
    refused = [b"OK", ErrorReply("ERR unknown command"), b"QUEUED", ErrorReply("EXECABORT")]
    done = [b"OK", b"QUEUED", b"QUEUED", [1, b"OK"]]
    node: Any = Node(*refused, *done)
    errors: list[list[bytes]] = []
    pipeline = ReplayPipeline(lambda: node, b"marker", lambda argv, _: errors.append(argv), print)
    for argv in ([b"NEW", b"a"], [b"INCR", b"a"]):
        pipeline.add([(0, argv)], b"")
        pipeline.send()
        pipeline.wait()
    assert errors == [[b"NEW", b"a"]]
    assert (len(node.sent), node.replies) == (2, [])


def test_reading_the_marker_is_retried_until_the_node_is_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.cli.transfer.replay_pipeline.RETRY_DELAY_SECONDS", 0)
    starting = Mock(side_effect=RefusedError("LOADING Redis is loading the dataset in memory", exit_code=4))
    ready = Node(b"OK", b"QUEUED", b"QUEUED", [1, b"OK"])
    pipeline = ReplayPipeline(Mock(side_effect=[starting, ready]), b"marker", print, print)
    pipeline.add([(0, [b"INCR", b"a"])], b"")
    pipeline.send()
    pipeline.wait()
    assert (len(ready.sent), ready.replies) == (1, [])
