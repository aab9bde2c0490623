"""Records the effects of random writes at one node, and applies effects to a cluster."""

from __future__ import annotations

import shlex
from collections.abc import Coroutine, Iterator
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import oracle
from oracle import conditional_commands, hash_expiry_commands, newer_stream_commands, redis_8_10_commands
from oracle.drawing import draw
from oracle.families import FAMILIES, PLAIN, WAITS
from redraft.commands.dump_contents import content_of
from redraft.keyspace.replication import Effects
from redraft.node.base.coroutines import Task
from redraft.rdb import contents
from redraft.shard.entry import pack
from redraft.shard.interceptors import pack_calls
from support.fleet import Fleet
from support.world import World

LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function(keys) return redis.call('INCR', keys[1]) end)"
STRATEGIES = FAMILIES | {
    "plain": PLAIN,
    "conditional": conditional_commands.command,
    "field TTLs": hash_expiry_commands.command | hash_expiry_commands.relative(3, 10, 40),
    "newer streams": newer_stream_commands.command,
    "Redis 8.10": redis_8_10_commands.setup | redis_8_10_commands.command,
}


def finish(cluster: World | Fleet, coroutine: Coroutine[Any, Any, Any]) -> Any:
    """The result or error of a coroutine at the first node."""
    task = Task(first_node(cluster), coroutine)
    cluster.settle()
    assert task.is_done
    return task.result


def first_node(cluster: World | Fleet) -> Any:
    return (cluster[1] if isinstance(cluster, Fleet) else cluster).node


def apply(cluster: World | Fleet, *effects: bytes | str, **changes: Any) -> Any:
    """Apply encoded effects or command lines, and change the state. Returns the error text, if any."""
    service = first_node(cluster).standby
    data = b"".join(each if isinstance(each, bytes) else pack_calls([each.encode().split()]) for each in effects)
    return getattr(finish(cluster, service.register.write(service.status.state, data, **changes)), "text", None)


def record(world: World, fleet: Fleet | None = None) -> list[Effects]:
    """Start recording. The list receives the effects of the first shard."""
    assert not apply(fleet or world, is_recording=True)
    recorder, found = world.node.shards[0].shard.executor.recorder, list[Effects]()
    assert recorder is not None
    take = recorder.take

    def take_and_keep() -> Effects | None:
        found.extend(filter(None, [effects := take()]))
        return effects

    vars(recorder)["take"] = take_and_keep
    return found


def drain(recorded: list[Effects]) -> bytes:
    """Remove and join effects."""
    data = b"".join(b"".join(each.pieces) + each.library for each in recorded)
    recorded.clear()
    return data


def random_writes(world: World, family: str, seed: int, rounds: int) -> Iterator[None]:
    """Yield after each round of calls, among which are scripts, transactions, waiters, renames and short TTLs."""
    random, client = Random(seed), world.connect()
    for _ in range(rounds):
        calls = [*newer_stream_commands.SETUP] if family == "newer streams" and random.random() < 0.3 else []
        calls += [draw(STRATEGIES[family], random) for _ in range(30)]
        for at in range(0, len(calls), 6):
            some = calls[at : at + 6]
            key, other = random.choices([argv[1] for argv in calls if len(argv) > 1], k=2)
            match random.randrange(16):
                case 0:
                    some = [(b"MULTI",), *some, (b"EXEC",)]
                case 1:
                    some = [(b"EVAL", b"redis.pcall(unpack(ARGV))", b"0", *argv) for argv in some]
                case 2:
                    world.connect().send(pack_calls([draw(WAITS, random)]))
                case 3 | 4:
                    some += [(b"PEXPIRE", key, b"%d" % random.randint(1, 9))]
                case 5:
                    some += [(b"RENAME", key, other), (b"COPY", other, key)]
                case 6:
                    some = some[:1] * 3
            client.send(b"".join(map(pack, some)))
            world.settle()
            client.replies()
            client = world.connect() if client.session.blocked else client
            world.clock.ns += random.randrange(4) * 1_000_000
        world.advance(20)
        yield


def scenarios(world: World) -> Iterator[str]:
    """Run and yield each line of `write_commands.txt`."""
    client, reply = world.connect(), None
    for number, line in enumerate(Path(oracle.__file__).with_name("write_commands.txt").read_text().splitlines()):
        if line and line[0] not in "#[":
            for words in map(shlex.split, line.replace("@", f"{number}:").split(" ; ")):
                words = [LIBRARY.format(word[9:-1]) if word.startswith("<library") else word for word in words]
                reply = client(*[reply or "" if word == "$" else word for word in words])
            world.advance(20)
            yield line


def comparable(content: contents.Content, *, has_times: bool = True) -> Any:
    """A value without its encoding and what is not replicated."""
    match content:
        case contents.SetContent():
            return set(content.members)
        case contents.HashContent():
            deadlines = content.deadlines or [0] * len(content.fields)
            return dict(zip(content.fields, zip(content.values, deadlines, strict=True), strict=True))
        case contents.SortedSetContent():
            return sorted(content.pairs)
        case contents.StreamContent():
            groups = {
                each.name: (
                    each.last_id,
                    each.entries_read and min(each.entries_read, content.entries_added),
                    sorted(each.seen_ms),
                    sorted((p.number, p.consumer, p.deliveries, p.delivered_ms * has_times) for p in each.pending),
                    each.released,
                )
                for each in content.groups
            }
            entries = [entry for node in content.nodes for entry in node.entries]
            producers = replace(content.producers, duplicates=0)
            return entries, content.last_id, content.entries_added, groups, producers, content.max_deleted_id
    return content


def contents_of(world: World) -> dict[tuple[bytes, bytes], tuple[contents.Content, int | None]]:
    """All keys and receipts with their deadlines, even expired ones."""
    return {
        (label, key): (content_of(database.peek(key)), database.deadline(key))  # type: ignore[arg-type]
        for shard_ctx in world.node.shards
        for label, database in shard_ctx.shard.keyspace.by_label().items()
        for key in [*database.keys_from(b"")]
    }


def state_of(world: World) -> dict[Any, Any]:
    """Everything that a standby must have."""
    library = world.node.shards[-1].shard.keyspace.library
    keys = {name: (comparable(content), deadline) for name, (content, deadline) in contents_of(world).items()}
    return keys | {"functions": library.functions, "indexes": library.indexes}
