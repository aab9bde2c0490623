"""Views of a node's state: a digest, a one-line summary and a detailed dump."""

from __future__ import annotations

from contextlib import suppress
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

import msgspec

from redraft.cluster.metadata_group import decode_proposal
from redraft.errors import CommandError
from redraft.ids import FIRST_SHARD_GROUP, METADATA_GROUP, NO_NODE, GroupId, Index
from redraft.keyspace.keyspace import Keyspace, KeyspaceMeta
from redraft.keyspace.reply_cache import NO_REPLIES
from redraft.levels import FIRST, KEEPS_REDIS_7
from redraft.raft.messages import ConfState, Entry, EntryKind
from redraft.raft.status import Role
from redraft.shard.entry import commands, header
from redraft.shard.entry import runs as runs_of
from redraft.values import codec
from sim.checkers.stored_values import deadline_of, has_key, keys_of, record_of, value_of
from sim.inspection.object_dump import plain
from sim.machines.events import MS

if TYPE_CHECKING:
    from sim.machines.machine import Machine


def replicated_meta(keyspace: Keyspace) -> KeyspaceMeta:
    """Return the replicated keyspace metadata."""
    replace, meta = msgspec.structs.replace, keyspace.meta(has_key_index=False)
    if (position := meta.library.replication.position) is not None:  # equal sets may be encoded in different orders
        state = replace(meta.library.replication, position=replace(position, ahead=sorted(position.ahead)))
        meta = replace(meta, library=replace(meta.library, replication=state))
    return replace(meta, has_slots=False, has_pages=False, replies=NO_REPLIES)


def digest_of(machine: Machine, group: GroupId = FIRST_SHARD_GROUP) -> str:
    """Return a digest of all replicated state: image records and collection encodings."""
    shard = machine.shard_ctx(group).shard
    keyspace = shard.keyspace
    meta = msgspec.msgpack.encode((replicated_meta(keyspace), shard.applied.time_ms))
    whole, image = blake2b(meta, digest_size=16), machine.disk.images[group]
    for number, database in [*keyspace.databases.items(), (len(keyspace.generations), keyspace.idempotency_records)]:
        if database.size:
            for key in keys_of(image, database):
                value = value_of(image, database, key)
                record = codec.encode(value, deadline_of(image, database, key))
                whole.update(b"%d %d %d " % (number, len(key), len(record)) + key + record)
                if not isinstance(value, (bytes, bytearray)):
                    whole.update(value.encoding())
    return whole.hexdigest()


def level_of(machine: Machine, entry: Entry) -> int:
    """The feature level that a node needs for the format and the commands of a shard's entry."""
    if entry.kind is not EntryKind.NORMAL or not entry.data:
        return FIRST
    level = header(entry.data).level % KEEPS_REDIS_7
    for _, argv in commands(entry.data):
        with suppress(CommandError):  # a transaction marker or an invalid command
            level = max(level, machine.node.table.lookup_logged(argv).level)
    return level


def trace_of(machine: Machine, group: GroupId, entry: Entry) -> int:
    """Hash the keys that an applied entry names. Cheap enough to run for every entry."""
    if entry.kind is not EntryKind.NORMAL or not entry.data:
        return 0
    shard = machine.shard_ctx(group).shard
    keyspace, table, image = shard.keyspace, machine.node.table, machine.disk.images[group]
    found: list[Any] = [replicated_meta(keyspace), shard.applied.time_ms, keyspace.idempotency_records.size]
    for number, argvs in runs_of(entry.data):
        database = keyspace.maybe_database(number)
        if database is None:
            continue
        for argv in argvs:
            try:
                declared = table.lookup_logged(argv)
                keys = [argv[position] for position in declared.key_positions(argv)]
            except CommandError:
                # A transaction marker or an invalid command.
                continue
            for key in keys:
                found.append(record_of(image, database, key) if has_key(image, database, key) else None)
        found.append(database.size)
    return int.from_bytes(blake2b(msgspec.msgpack.encode(found), digest_size=8).digest(), "big")


def summary(machine: Machine, group: GroupId = FIRST_SHARD_GROUP) -> str:
    """Return a one-line summary of a node."""
    if not machine.up:
        return "down"
    raft = dict(machine.rafts())[group]
    found = raft.status()
    lease = " lease" if raft.has_lease(machine.clock.shown_ns() // MS) else ""
    leader = f" of {found.leader}" if found.role is Role.FOLLOWER and found.leader != NO_NODE else ""
    return (
        f"{found.role.value}{leader} t{found.term}{lease} a{found.applied_index} c{found.commit_index}"
        f" s{found.stable_index} l{found.last_index}"
    )


def state(machine: Machine) -> dict[str, Any]:
    """Return a readable view of a node's disk, groups, log, keys, links and clients. `object_dump` shows everything."""
    facts: dict[str, Any] = {
        "machine": machine.number,
        "up": machine.up,
        "paused": machine.paused,
        "why down": machine.why_down if not machine.up else "",
        "node": machine.disk.identity.node if machine.disk.identity else None,
        "incarnation": machine.disk.identity.incarnation if machine.disk.identity else "",
        "disk": {
            str(group): {
                "hard state": msgspec.to_builtins(machine.disk.durable[group].hard_state),
                "log": [machine.disk.durable[group].first_index(), machine.disk.durable[group].last_index()],
                "written log": [machine.disk.logs[group].first_index(), machine.disk.logs[group].last_index()],
            }
            for group in machine.disk.groups
        },
        "unsynced batches": machine.disk.mark(),
        "images": {
            str(group): image.point.applied.index if image.point else 0 for group, image in machine.disk.images.items()
        },
        "clock rate, ppm": machine.clock.rate_ppm,
    }
    if not machine.up:
        return facts
    node = machine.node
    names = {METADATA_GROUP: "config group", FIRST_SHARD_GROUP: "shard"}
    for group, raft in machine.rafts():
        name = names.get(group, f"shard {group}")
        found = raft.status()
        facts[name] = {
            "role": found.role.value, "term": found.term, "vote": raft._vote, "leader": found.leader,
            "commit": found.commit_index, "applied": found.applied_index, "stable": found.stable_index,
            "last": found.last_index, "conf": _conf(raft.conf), "lease until, ms": raft.lease_until_ms,
            "elapsed ticks": raft._elapsed_ticks, "timeout ticks": raft._timeout_ticks,
            "followers": {
                str(member): {"state": p.state.value, "match": p.match, "next": p.next, "active": p.active}
                for member, p in (raft.leader.followers.items() if raft.leader else ())
            },
        }  # fmt: skip
    facts["serves"] = node.shards[0].holds_lease
    facts["monotonic, ms"] = machine.clock.shown_ns() // 1_000_000
    facts["links"] = sorted(machine.keeper.links)
    facts["links from"] = sorted(node.network.inbound.linked_from())
    facts["sessions"] = {str(session.id): session.address for session in node.registry.clients.values()}
    facts["guests"] = len(node.shards[0].proxies)
    facts["flush"] = node.shards[0].flusher.phase.value
    facts["keyspace"] = {**node.shards[0].shard.keyspace.statistics(), "keys": _keys(machine)}
    facts["log"] = {str(group): _entries(machine, group) for group in machine.disk.groups}
    facts["digest"] = digest_of(machine)
    facts["table"] = msgspec.to_builtins(node.config.metadata, str_keys=True)
    return facts


def _keys(machine: Machine) -> dict[str, dict[str, Any]]:
    """Return each key's type, deadline and image record, by database."""
    image = machine.disk.images[FIRST_SHARD_GROUP]
    return {
        str(number): {
            plain(key): {
                "type": codec.type_name(value).decode(), "until, ms": deadline_of(image, database, key),
                "record": plain(codec.encode(value, None)),
            }
            for key in keys_of(image, database) for value in [value_of(image, database, key)]
        }
        for number, database in machine.node.shards[0].shard.keyspace.databases.items() if database.size
    }  # fmt: skip


def _entries(machine: Machine, group: GroupId) -> list[str]:
    """Return the index, term and content of each entry in a process's log."""
    log = dict(machine.rafts())[group]._log
    entries: list[Entry] = []
    while (first := Index(entries[-1].index + 1) if entries else log.first_index) <= log.last_index:
        entries += log.entries(first, 1 << 30)
    return [f"{entry.index} of term {entry.term}: {_content(entry, group)}" for entry in entries]


def _content(entry: Entry, group: GroupId) -> str:
    if entry.kind is not EntryKind.NORMAL or not entry.data:
        return entry.kind.name
    if group == METADATA_GROUP:
        return str(decode_proposal(entry.data))
    runs = runs_of(entry.data)
    return "; ".join(" ".join(map(plain, argv)) for _, argvs in runs for argv in argvs)


def _conf(conf: ConfState) -> dict[str, list[int]]:
    return {name: list(members) for name, members in msgspec.structs.asdict(conf).items() if isinstance(members, tuple)}
