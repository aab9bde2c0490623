"""What an operator does on a disk that is nearly full. No scenario restarts a node to recover."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import chain
from random import Random

from upgrade.releases import CURRENT, RELEASES, Node, extract, wait_for

from small_disks.drill import FULL_SECONDS, Drill
from small_disks.mounts import occupy
from support.processes import Connection

RECOVERY_SECONDS = 60


class NoReleaseError(Exception):
    """The scenario needs a commit that this checkout lacks."""


def overwrite(drill: Drill) -> None:
    (node,) = drill.start()
    drill.overwrite(6)
    drill.restart(node)
    drill.verify()


def overwrite_cluster(drill: Drill) -> None:
    drill.start(3)
    drill.overwrite(4)
    drill.verify()


def overwrite_hash(drill: Drill) -> None:
    """Every flush writes the whole data set, however little was logged."""
    (node,) = drill.start()
    fields, random, model = drill.keys(40), Random(0), {}
    with closing(Connection(node.port)) as client:
        for batch in drill.batches([*fields, *fields[: len(fields) // 2]]):
            model |= (values := {field: random.randbytes(drill.value_bytes) for field in batch})
            reply = client("HSET", "hash", *chain(*values.items()))
            assert isinstance(reply, int), reply
        assert client("SAVE") == b"OK"
    drill.restart(node)
    for batch in drill.batches(fields):
        assert node("HMGET", "hash", *batch) == [model[field] for field in batch]


def delete(drill: Drill, nodes: int = 1) -> None:
    drill.start(nodes)
    drill.fill()
    drill.remove(60, b"DEL")
    drill.overwrite(1, retry_seconds=RECOVERY_SECONDS)
    drill.verify()
    drill.fill()
    assert drill.nodes[0]("FLUSHALL") == drill.nodes[0]("SAVE") == b"OK"
    drill.versions.clear()
    drill.overwrite(1, retry_seconds=RECOVERY_SECONDS)
    drill.verify()


def delete_cluster(drill: Drill) -> None:
    delete(drill, 3)


def expire(drill: Drill) -> None:
    """A deadline rewrites its key, so no flush fits until the keys have expired."""
    (node,) = drill.start()
    drill.fill()
    drill.remove(20, b"EXPIRE", b"5")
    drill.overwrite(2, retry_seconds=RECOVERY_SECONDS)
    drill.restart(node)
    drill.verify()


def large_values(drill: Drill) -> None:
    """Neither an entry nor a flush that exceeds the disk stops the node."""
    (node,) = drill.start()
    drill.overwrite(1)
    part = drill.disk_bytes // 10
    with closing(Connection(node.port)) as client:
        assert str(client("SET", "large", bytes(min(7 * part, 500 << 20)))).startswith("MISCONF")
        names = [b"{large}%d" % number for number in range(8)]
        calls = [[b"SETRANGE", name, b"%d" % part, b"x"] for name in names]
        assert client.pipeline([[b"MULTI"], *calls, [b"EXEC"]])[-1] == [part + 1] * 8
        assert str(client("SAVE")).startswith("MISCONF no disk space to flush")
        assert client("DEL", *names) == 8
    wait_for("a flush", lambda: node("SAVE"))
    drill.overwrite(1, retry_seconds=RECOVERY_SECONDS)
    drill.restart(node)
    drill.verify()


def split(drill: Drill) -> None:
    (node,) = drill.start()
    drill.overwrite(2)
    CURRENT.run("split", 1, "--into", 4, "-a", node.address)
    drill.overwrite(2)
    drill.restart(node)
    drill.verify()


def snapshot(drill: Drill) -> None:
    *_, late = drill.start(3)
    drill.overwrite(2)
    late.kill()
    drill.overwrite(2)
    drill.restart(late)
    drill.verify()
    assert "installing the snapshot" in late.log.read_text()


def snapshot_when_full(drill: Drill) -> None:
    """A node misses the deletions, so its outdated image leaves no room for the snapshot."""
    *_, late = drill.start(3)
    drill.fill()
    late.kill()
    drill.nodes[0].wait_ready()
    drill.remove(40, b"DEL")
    drill.overwrite(1, retry_seconds=RECOVERY_SECONDS)
    drill.restart(late)
    drill.verify()
    assert "discarding the outdated image" in late.log.read_text()


def other_program(drill: Drill) -> None:
    """Each node in turn, and so the leader too, loses its free space and gets it back."""
    nodes = drill.start(3)
    for node in nodes:
        filler = occupy(node.directory.parent, drill.disk_bytes // 50)
        assert drill.write(drill.keys(15), retry_seconds=RECOVERY_SECONDS)
        drill.verify(node)
        filler.unlink()
        drill.verify()


def last_bytes(drill: Drill) -> None:
    """Another program takes nearly all free space, also what the node frees."""
    (node,) = drill.start()
    drill.overwrite(1)
    with closing(Connection(node.port)) as client:
        for key in drill.keys(40)[:2000]:
            filler = occupy(node.directory.parent, drill.disk_bytes // 200)
            if (reply := client("DEL", key, bytes(10_000))) == 1:
                del drill.versions[key]
        assert str(reply).startswith("MISCONF")
    drill.verify(node)
    filler.unlink()
    drill.overwrite(2, retry_seconds=RECOVERY_SECONDS)
    drill.verify()


def backup(drill: Drill) -> None:
    (node,) = drill.start()
    store = drill.work / "backups"
    drill.overwrite(2)
    with ThreadPoolExecutor() as pool:
        running = pool.submit(
            CURRENT.run, "backup", "--to", store, "-a", node.address, "--limit", drill.disk_bytes >> 24
        )
        while not running.done():
            drill.overwrite(1, retry_seconds=RECOVERY_SECONDS)
        running.result()
    drill.overwrite(1, retry_seconds=RECOVERY_SECONDS)
    drill.fill()
    CURRENT.run("backup", "--to", store, "-a", node.address)
    restored = Node(drill.work)
    drill.callback(restored.kill)
    CURRENT.run("restore", "--from", store, "--dir", restored.directory)
    drill.verify(restored.start(CURRENT))


def upgrade(drill: Drill) -> None:
    """Version 0.2.0 fills the disk with overwritten values, and then refuses writes or exits."""
    if (old := extract(next(each for each in RELEASES if each.version == "0.2.0"), drill.work / "old")) is None:
        raise NoReleaseError("the commit of version 0.2.0 is not in this checkout")
    (node,) = drill.start(build=old)
    with suppress(OSError, EOFError):
        assert not all(drill.write(drill.keys(40), retry_seconds=FULL_SECONDS) for _ in range(50))
    drill.restart(node)
    assert drill.write(drill.last_batch, retry_seconds=RECOVERY_SECONDS)  # its outcome was unknown
    drill.verify()
    drill.overwrite(1, retry_seconds=RECOVERY_SECONDS)
    drill.overwrite(2)
    drill.verify()


SCENARIOS = {
    each.__name__.replace("_", "-"): each
    for each in (
        overwrite, overwrite_cluster, overwrite_hash, delete, delete_cluster, expire, large_values, split, snapshot,
        snapshot_when_full, other_program, last_bytes, backup, upgrade,
    )
}  # fmt: skip
