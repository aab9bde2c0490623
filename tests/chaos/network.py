"""Puts each node in its own network namespace on one bridge, so that any pair can be partitioned.

A partition is a blackhole route in the sender's namespace, which silently drops one direction. For packet loss and
delay, peer traffic is routed through this process (`relay`). Clients always reach every node. Without root and
iproute2, all nodes use 127.0.0.1 and partitions are unavailable.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from itertools import permutations

from chaos.relay import DEVICE, TUN, Relay
from support.processes import free_port


class NoCutsError(Exception):
    """This machine does not support partitions."""


def _ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True, capture_output=True, text=True)


class Network:
    """Network locations of the nodes, by id."""

    can_cut = False
    can_trouble = False

    def __init__(self) -> None:
        self._ports: dict[int, int] = {}

    def place(self, node: int) -> tuple[str, int]:
        """Return a node's address, allocating it on first use."""
        if node not in self._ports:
            self._ports[node] = free_port()
        return "127.0.0.1", self._ports[node]

    def command(self, node: int) -> list[str]:
        """Return the prefix of a node's command line."""
        return []

    def cut(self, sender: int, receiver: int) -> None:
        """Drop all packets from `sender` to `receiver`. Raises NoCutsError."""
        raise NoCutsError

    def trouble(self, nodes: list[int], loss: float, min_ms: float, max_ms: float) -> None:
        """Add packet loss and delay between the nodes. Raises NoCutsError."""
        raise NoCutsError

    def heal(self) -> None:
        """Remove all partitions, loss and delay."""

    def close(self) -> None:
        """Release all network resources."""


class NamespaceNetwork(Network):
    """One network namespace per node. `number` distinguishes concurrent instances."""

    can_cut = True
    PORT = 6379

    def __init__(self, number: int = os.getpid()) -> None:
        super().__init__()
        self._name = f"rd{number % 100_000}"
        self._subnet = f"10.{64 + number % 64}.{number // 64 % 256}"
        self._nodes: set[int] = set()
        self._cuts: set[tuple[int, int]] = set()
        self._roads: set[tuple[int, int]] = set()
        """Pairs whose packets go through the relay."""
        self._relay = Relay() if TUN.exists() else None
        _ip("link", "add", self._name, "type", "bridge")
        try:
            _ip("addr", "add", f"{self._subnet}.254/24", "dev", self._name)
            _ip("link", "set", self._name, "up")
        except subprocess.CalledProcessError:
            self.close()
            raise

    def _namespace(self, node: int) -> str:
        return f"{self._name}-{node}"

    def _address(self, node: int) -> str:
        return f"{self._subnet}.{node}"

    def place(self, node: int) -> tuple[str, int]:
        if node not in self._nodes:
            self._nodes.add(node)
            namespace, inner, outer = self._namespace(node), f"{self._name}i{node}", f"{self._name}o{node}"
            _ip("netns", "add", namespace)
            _ip("link", "add", outer, "type", "veth", "peer", "name", inner)
            _ip("link", "set", inner, "netns", namespace)
            _ip("link", "set", outer, "master", self._name, "up")
            _ip("-n", namespace, "addr", "add", f"{self._address(node)}/24", "dev", inner)
            _ip("-n", namespace, "link", "set", inner, "up")
            _ip("-n", namespace, "link", "set", "lo", "up")
            self._add_to_relay(node)
        return self._address(node), self.PORT

    def _add_to_relay(self, node: int) -> None:
        if self._relay is None:
            return
        try:
            self._relay.add(self._namespace(node), self._address(node))
            _ip("-n", self._namespace(node), "link", "set", DEVICE, "up")
        except OSError, subprocess.CalledProcessError:
            # The TUN device file may exist but be unusable.
            self._relay.close()
            self._relay = None

    def command(self, node: int) -> list[str]:
        self.place(node)
        return ["ip", "netns", "exec", self._namespace(node)]

    def cut(self, sender: int, receiver: int) -> None:
        if (sender, receiver) not in self._cuts:
            self._cuts.add((sender, receiver))
            _ip("-n", self._namespace(sender), "route", "add", "blackhole", f"{self._address(receiver)}/32")

    @property
    def can_trouble(self) -> bool:  # type: ignore[override]
        return self._relay is not None

    def trouble(self, nodes: list[int], loss: float, min_ms: float, max_ms: float) -> None:
        if self._relay is None:
            raise NoCutsError
        self._relay.set_trouble(loss, min_ms, max_ms)
        for sender, receiver in permutations(nodes, 2):
            self._roads.add((sender, receiver))
            _ip("-n", self._namespace(sender), "route", "add", *self._road(sender, receiver))

    def _road(self, sender: int, receiver: int) -> list[str]:
        return [f"{self._address(receiver)}/32", "dev", DEVICE, "src", self._address(sender)]

    def heal(self) -> None:
        for sender, receiver in sorted(self._roads):
            _ip("-n", self._namespace(sender), "route", "del", *self._road(sender, receiver))
        self._roads.clear()
        for sender, receiver in sorted(self._cuts):
            _ip("-n", self._namespace(sender), "route", "del", "blackhole", f"{self._address(receiver)}/32")
        self._cuts.clear()

    def close(self) -> None:
        if self._relay is not None:
            self._relay.close()
            self._relay = None
        for node in sorted(self._nodes):
            subprocess.run(["ip", "netns", "del", self._namespace(node)], check=False, capture_output=True)
        subprocess.run(["ip", "link", "del", self._name], check=False, capture_output=True)


def make_network() -> Network:
    """Return a namespace network if possible, otherwise a loopback one."""
    if os.geteuid() == 0 and shutil.which("ip"):
        try:
            return NamespaceNetwork()
        except subprocess.CalledProcessError:
            pass
    return Network()


def between(one: set[int], other: set[int]) -> list[tuple[int, int]]:
    """Return all directed node pairs across a partition."""
    return [pair for pair in permutations(sorted(one | other), 2) if (pair[0] in one) != (pair[1] in one)]
