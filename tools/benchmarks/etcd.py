"""Runs three etcd members, the peer for replicated writes. Their HTTP gateway costs more than gRPC would."""

from __future__ import annotations

import json
import subprocess
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.load import TIMEOUT_SECONDS, LoadError
from benchmarks.systems import System
from benchmarks.workloads import VALUE, string_key
from support.processes import free_port
from support.real_cluster import eventually


class Member(NamedTuple):
    """One etcd process."""

    process: subprocess.Popen[bytes]
    port: int


class Client(HTTPConnection):
    """One connection to a member."""

    def __init__(self, port: int) -> None:
        super().__init__("127.0.0.1", port, timeout=TIMEOUT_SECONDS)
        self._numbers = count()

    def post(self, path: str, **body: str) -> dict[str, Any]:
        """Call a method. Raises LoadError, OSError."""
        self.request("POST", f"/v3/{path}", json.dumps(body).encode())
        if (response := self.getresponse()).status != 200:
            raise LoadError(f"etcd answered {response.read()!r}")
        return json.load(response)

    def write(self, rate: float, seconds: float) -> list[tuple[float, float]]:
        """Like `load.open_loop`, for writes of new keys."""
        start, samples = time.monotonic(), []
        for sent in range(max(1, round(rate * seconds))):
            due = start + sent / rate
            time.sleep(max(0, due - time.monotonic()))
            self.post("kv/put", key=_encoded(string_key(next(self._numbers))), value=_encoded(VALUE))
            samples.append((due, time.monotonic() - due))
        return samples


def _encoded(data: str | bytes) -> str:
    return b64encode(data.encode() if isinstance(data, str) else data).decode()


def _version_if_leader(port: int) -> str:
    try:
        with closing(Client(port)) as client:
            status = client.post("maintenance/status")
    except (LoadError, OSError):
        return ""
    return status["version"].rpartition(".")[0] if status.get("leader") == status["header"]["member_id"] else ""


@contextmanager
def running_etcd(program: str, directory: Path) -> Iterator[System]:
    """Run a cluster, and kill it on exit."""
    peers, members = {name: f"http://127.0.0.1:{free_port()}" for name in "abc"}, []
    with ExitStack() as stack:
        for name, peer in peers.items():
            url = f"http://127.0.0.1:{(port := free_port())}"
            command = [
                program, "--name", name, "--data-dir", directory / name,
                "--initial-cluster", ",".join(map("=".join, peers.items())),
                "--listen-client-urls", url, "--advertise-client-urls", url,
                "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
            ]  # fmt: skip
            process = stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
            stack.callback(process.kill)
            members.append(Member(process, port))
        eventually(lambda: any(_version_if_leader(each.port) for each in members))
        version, port = max((_version_if_leader(each.port), each.port) for each in members)
        yield System(f"etcd {version}, 3 members", port, tuple(members))
