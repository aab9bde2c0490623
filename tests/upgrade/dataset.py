"""Test data that every release accepts, and a version-independent way to read it and the newer data back."""

from __future__ import annotations

import threading
from contextlib import suppress
from itertools import count
from typing import Any

from redraft.cli.common.client import NodeClient, pairs
from redraft.errors import UserError
from upgrade import documents
from upgrade.releases import Node

DATABASES = ("0", "7")


def populate(node: Node, name: str) -> None:
    """Write every data type in its compact and its large encoding, across slots and databases."""
    with NodeClient(node.address) as client:
        for database, size in zip(DATABASES, (600, 4), strict=True):
            client("SELECT", database)
            key, numbers = f"data:{name}:", " ".join(map(str, range(2 * size)))
            client("SET", key + "binary", bytes(range(256)) * 8 * size)
            for line in (
                f"RPUSH {key}list {numbers}", f"HSET {key}hash {numbers}", f"SADD {key}set {numbers}",
                f"ZADD {key}zset {numbers}", f"PFADD {key}hll {numbers}", f"XADD {key}stream * {numbers}",
                f"XGROUP CREATE {key}stream workers 0", f"XREADGROUP GROUP workers one STREAMS {key}stream >",
                # These depend on the entry's time or seed, or on number formatting.
                f"EXPIRE {key}zset 86400", f"SPOP {key}set 3", f"HINCRBYFLOAT {key}hash 2 0.3",
                "MULTI", f"INCR {key}counter", f"INCRBY {key}counter 41", "EXEC",
            ):  # fmt: skip
                client(*line.split())


def read_all(node: Node) -> dict[tuple[str, bytes], Any]:
    """The value and expiry time of every `data:` key, and what the indexes find."""
    found = {}
    with NodeClient(node.address) as client:
        for database in DATABASES:
            client("SELECT", database)
            for key in client("KEYS", "data:*"):
                found[database, key] = _value(client, key), client("PEXPIRETIME", key)
                if key.decode().endswith(documents.FIRST):
                    name = key.decode().removeprefix("data:").removesuffix(documents.FIRST)
                    found[database, f"the indexes of {name}".encode()] = documents.search(client, name)
    assert found, f"{node.address} has no data"
    return found


def _value(client: NodeClient, key: bytes) -> Any:
    match client("TYPE", key):
        case b"list":
            return client("LRANGE", key, "0", "-1")
        case b"set":
            return set(client("SMEMBERS", key))
        case b"hash":
            flat = client("HGETALL", key)
            names, values = flat[::2], flat[1::2]
            if key.endswith(b"expiring-fields"):
                values = [*zip(values, client("HPEXPIRETIME", key, "FIELDS", str(len(names)), *names), strict=True)]
            return dict(zip(names, values, strict=True))
        case b"zset":
            return client("ZRANGE", key, "0", "-1", "WITHSCORES")
        case b"stream":
            groups = [pairs(group)["name"] for group in client("XINFO", "GROUPS", key)]
            return client("XRANGE", key, "-", "+"), [client("XPENDING", key, group) for group in groups]
        case b"ReJSON-RL":
            return client("JSON.GET", key)
    return client("GET", key)


def assert_contents(node: Node, expected: dict[tuple[str, bytes], Any]) -> None:
    """Fail, naming the keys, unless the node has exactly the expected data."""
    actual = read_all(node)
    different = sorted(key for key in expected.keys() | actual.keys() if expected.get(key) != actual.get(key))
    assert not different, f"{node.address} differs in {different}"


class Writer:
    """A context manager that increments fresh keys in the background, through all nodes in turn."""

    def __init__(self, nodes: list[Node]) -> None:
        self._nodes = nodes
        self._acknowledged: list[str] = []
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Writer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()

    def _run(self) -> None:
        for number in count():
            if self._stopped.wait(0.02):
                return
            with suppress(UserError):
                self._nodes[number % len(self._nodes)]("INCR", f"load:{number}")
                self._acknowledged.append(f"load:{number}")

    def assert_applied_once(self, node: Node) -> None:
        """Fail if an acknowledged write was lost or applied twice."""
        assert self._acknowledged, "no write was acknowledged"
        values = node("MGET", *self._acknowledged)
        wrong = {key: value for key, value in zip(self._acknowledged, values, strict=True) if value != b"1"}
        assert not wrong, f"lost or repeated at {node.address}: {wrong}"
