"""Heavy load: large values, slow commands and floods.

No node may lose data, exit or leave a command unanswered. The report shows the impact on other clients.
"""

from __future__ import annotations

import random
import socket
import time
from contextlib import suppress

from chaos.nodes import Nodes
from support.processes import ReplyError

LARGE_BYTES = 64 << 20
REPLY_SECONDS = 60.0
"""A first attempt, the retries and a last attempt may take 16 s each."""
MEMBERS = 200_000
"""Set size at which commands take about a second."""
PINGS = 100_000
JUNK_BYTES = 500_000
FLOOD_SECONDS = 5.0
SOUND = ("UNKNOWN", "CLUSTERDOWN", "OOM")
"""Acceptable error prefixes."""


class Heavy:
    """Sends expensive commands to a cluster."""

    def __init__(self, nodes: Nodes, random_: random.Random, findings: list[str]) -> None:
        self._nodes = nodes
        self._random = random_
        self._findings = findings

    def large(self, node: int) -> str:
        """Write a 64 MB value through one node, check its length through a random one, and delete it."""
        value = self._random.randbytes(1024).hex() * (LARGE_BYTES // 2048)
        wrote = self._ask(node, "SET", "large", value)
        other = self._random.choice(self._nodes.ids)
        size = self._ask(other, "STRLEN", "large")
        if wrote == b"OK" and isinstance(size, int) and size != LARGE_BYTES:
            self._findings.append(f"a value of {LARGE_BYTES} bytes was stored, and has {size}")
        self._ask(node, "DEL", "large")
        return f"by way of node {node}: {wrote!r}, {size!r}"

    def slow(self, node: int) -> str:
        """Block a node's main thread for about a second with a large SADD, SORT and KEYS."""
        added = self._ask(node, "SADD", "crowd", *[str(number) for number in range(MEMBERS)])
        self._ask(node, "SORT", "crowd", "ALPHA", "LIMIT", "0", "10")
        self._ask(node, "KEYS", "*")
        self._ask(node, "DEL", "crowd")
        return f"node {node}: {added!r}"

    def flood(self, node: int) -> str:
        """Send 100,000 PINGs without reading replies, then 500 kB of invalid commands on another connection."""
        place = self._nodes.places[node]
        for data in (b"*1\r\n$4\r\nPING\r\n" * PINGS, b"x\n" * (JUNK_BYTES // 2)):
            with suppress(OSError), socket.create_connection(place, FLOOD_SECONDS) as connection:
                connection.settimeout(FLOOD_SECONDS)
                connection.sendall(data)
        return f"node {node}"

    def _ask(self, node: int, *words: str) -> object:
        began = time.monotonic()
        reply = self._nodes.ask(node, *words, seconds=REPLY_SECONDS)
        if reply is None and time.monotonic() - began >= REPLY_SECONDS:
            self._findings.append(f"node {node} does not answer {words[0]} within {REPLY_SECONDS:.0f} s")
        if isinstance(reply, ReplyError) and not str(reply).startswith(SOUND):
            self._findings.append(f"node {node} answers {words[0]} with {reply}")
        return reply
