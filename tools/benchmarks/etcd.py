"""Runs three etcd members, the peer for replicated writes, and loads them through gRPC.

The three messages are encoded here, in advance, so that the client takes little of the CPU that it shares with them.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib.util
import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from itertools import count, cycle, islice
from pathlib import Path
from random import Random
from typing import NamedTuple

from benchmarks.load import CONNECTIONS, TIMEOUT_SECONDS, LoadError
from benchmarks.systems import System
from benchmarks.workloads import VALUE, string_key
from support.processes import free_port
from support.real_cluster import eventually
from support.releases import find_server

MAX_TRANSACTION_OPERATIONS = 128
PREPARED_REQUESTS = 100_000
Call = tuple[str, bytes]
"""A method of the service KV, and its request."""


def require(parser: argparse.ArgumentParser) -> None:
    """Exit with a usage error unless etcd and its client are installed."""
    if not find_server("etcd"):
        parser.error("etcd is not installed; run `tools/install-servers etcd`")
    if importlib.util.find_spec("grpc") is None:
        parser.error("etcd's client needs grpcio; run `tools/venv bench`")


class Member(NamedTuple):
    """One etcd process."""

    process: subprocess.Popen[bytes]
    port: int


def _field(number: int, data: bytes) -> bytes:
    """A length-delimited field of a protocol buffer, of less than 16 KiB."""
    size = [len(data)] if len(data) < 128 else [len(data) & 127 | 128, len(data) >> 7]
    return bytes([number << 3 | 2, *size]) + data


def _call(test: str, numbers: list[int] | range) -> Call:
    """A Put or Range of one key, or a Txn of several."""
    value = _field(2, VALUE.encode()) if test == "set" else b""
    requests = [_field(1, string_key(each).encode()) + value for each in numbers]
    if len(requests) == 1:
        return "Put" if value else "Range", requests[0]
    return "Txn", b"".join(_field(2, _field(2 if value else 1, each)) for each in requests)


class Client:
    """One channel to a member. Its methods raise LoadError."""

    def __init__(self, port: int) -> None:
        import grpc

        async def connect() -> grpc.aio.Channel:
            return grpc.aio.insecure_channel(f"127.0.0.1:{port}", options=[("grpc.enable_http_proxy", 0)])

        self._runner, self._error = asyncio.Runner(), grpc.RpcError
        self._channel = self._runner.run(connect())
        self._methods = {
            each: self._channel.unary_unary(f"/etcdserverpb.KV/{each}") for each in ("Put", "Range", "Txn")
        }
        self._numbers, self._random = count(), Random(0)

    def _run(self, calls: Iterator[Call], clients: int) -> None:
        async def client() -> None:
            for method, request in calls:
                await self._methods[method](request, timeout=TIMEOUT_SECONDS)

        async def run_all() -> None:
            await asyncio.gather(*(client() for _ in range(clients)))

        try:
            self._runner.run(run_all())
        except self._error as error:
            raise LoadError(f"etcd answered {error}") from None

    def load(self, keys: int) -> None:
        """Write the first `keys` keys."""
        step = MAX_TRANSACTION_OPERATIONS
        self._run((_call("set", range(keys)[first : first + step]) for first in range(0, keys, step)), 2)

    def closed_loop(self, test: str, depth: int, commands: int, keys: int) -> float:
        """Like `common.redis_benchmark`."""
        requests, numbers = commands // depth, range(max(keys, depth))
        calls = [_call(test, self._random.sample(numbers, depth)) for _ in range(min(requests, PREPARED_REQUESTS))]
        began = time.monotonic()
        self._run(islice(cycle(calls), requests), CONNECTIONS)
        return commands / (time.monotonic() - began)

    def write(self, rate: float, seconds: float) -> list[tuple[float, float]]:
        """Like `load.open_loop`, for writes of new keys."""
        start, samples = time.monotonic(), []
        for sent in range(max(1, round(rate * seconds))):
            due = start + sent / rate
            time.sleep(max(0, due - time.monotonic()))
            self._run(iter([_call("set", [next(self._numbers)])]), 1)
            samples.append((due, time.monotonic() - due))
        return samples

    def close(self) -> None:
        self._runner.run(self._channel.close())
        self._runner.close()


def _version_if_leader(port: int) -> str:
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request("POST", "/v3/maintenance/status", b"{}")
            status = json.load(connection.getresponse())
        return status["version"].rpartition(".")[0] if status["leader"] == status["header"]["member_id"] else ""
    except (KeyError, OSError, ValueError):
        return ""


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
