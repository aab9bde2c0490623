"""Clusters of real processes that reach each other only over TLS, through proxies with a delay.

Their members announce plaintext ports, so a discovered address cannot bypass the proxies.
"""

from __future__ import annotations

from pathlib import Path

from support.certificates import Authority
from support.link_proxy import LinkProxy
from support.processes import free_port
from support.real_cluster import RealCluster


class Region(RealCluster):
    """One of them. The caller starts and stops it."""

    def __init__(self, directory: Path, authority: Authority, nodes: int, shards: int, round_trip_ms: float) -> None:
        super().__init__(directory, nodes)
        self._options = [*authority.options(directory.name), "--initial-shards", str(shards)]
        self._tls_ports = {node: free_port() for node in self.ports}
        self.proxies = [LinkProxy(port, delay_seconds=round_trip_ms / 2000) for port in self._tls_ports.values()]
        self.near = ",".join(f"127.0.0.1:{port}" for port in self.ports.values())
        """Its addresses for clients."""
        self.far = ",".join(f"rediss://127.0.0.1:{each.port}" for each in self.proxies)
        """Its addresses for the other cluster."""

    def start_stopped(self) -> None:
        """Start the nodes that do not run, and wait for leaders."""
        for node, port in self._tls_ports.items():
            if node not in self.servers or not self.servers[node].is_running:
                self.start(node, *self._options, "--tls-port", str(port))
        self.wait_settled()

    def set_links(self, mode: str) -> None:
        """See `LinkProxy.set_mode`."""
        for each in self.proxies:
            each.set_mode(mode)

    def close(self) -> None:
        """Stop the nodes and the proxies."""
        self.stop()
        for each in self.proxies:
            each.stop()
