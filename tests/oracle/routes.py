"""The ways in which a client can send the same calls, and what it can observe of them on redraft and on Redis."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from io import BytesIO
from itertools import groupby
from typing import NamedTuple

import hiredis

from oracle.commands import Command
from oracle.comparing import Typed, TypedConnection, read_typed
from redraft.datatypes.all import TABLE
from redraft.errors import CommandError
from support.fleet import RAFT_TICK_MS, Fleet, send_commit_to_all
from support.processes import ReplyError
from support.shards import ShardedWorld, know_each_other

Send = Callable[[Sequence[Command]], list[Typed]]
"""Sends commands in one write and returns their replies."""
Route = Callable[[Send, list[Command]], list[Typed]]
"""Makes some calls and returns a reply for each."""


def lines(*texts: str) -> list[Command]:
    """Split command lines into words."""
    return [tuple(text.encode().split()) for text in texts]


def keys_of(calls: list[Command]) -> list[bytes]:
    """The distinct keys that the calls name."""
    keys = []
    for call in calls:
        with suppress(CommandError):
            keys += [call[at] for at in TABLE.lookup_logged([*call]).key_positions([*call])]
    return sorted({*keys})


def flags_of(call: Command) -> frozenset[str]:
    """The flags of a call's command; none if it is rejected for its name or argument count."""
    command = TABLE.find(call[0].lower())
    if command is not None and command.subcommands and len(call) > 1:
        command = command.subcommands.get(call[1].lower())
    return command.flags if command is not None and command.accepts(len(call)) else frozenset()


# Routes.


def alone(send: Send, calls: list[Command]) -> list[Typed]:
    return [send([call])[0] for call in calls]


def pipelined(send: Send, calls: list[Command]) -> list[Typed]:
    return send(calls)


def transaction(send: Send, calls: list[Command], *, is_watched: bool = False) -> list[Typed]:
    """Rejected calls get transactions of their own, which they abort."""
    replies: list[Typed] = []
    for is_valid, group in groupby(calls, lambda call: bool(flags_of(call))):
        if is_watched:
            send(lines("WATCH watched"))
        _, *queued, executed = send([(b"MULTI",), *group, (b"EXEC",)])
        replies += executed[1] if is_valid else queued
    return replies


def watched(send: Send, calls: list[Command]) -> list[Typed]:
    return transaction(send, calls, is_watched=True)


CALL_ONE = b"return redis.call(unpack(ARGV))"
CALL_ALL = b"""
local replies, at = {}, 1
while ARGV[at] do
  local reply = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
  replies[#replies + 1] = type(reply) == 'table' and reply.err or reply
  at = at + ARGV[at] + 1
end
return replies
"""


def _eval(name: bytes, calls: list[Command], keys: list[bytes]) -> Command:
    return name, CALL_ALL, b"%d" % len(keys), *keys, *(word for call in calls for word in (b"%d" % len(call), *call))


def _is_read(call: Command) -> bool:
    return "write" not in flags_of(call) and call[0].lower() != b"pfcount"


def script(send: Send, calls: list[Command]) -> list[Typed]:
    return [*send([_eval(b"EVAL", calls, keys_of(calls))])[0][1]]


def undeclared_script(send: Send, calls: list[Command]) -> list[Typed]:
    """The script starts in its first key's shard, and is run again when it leaves that."""
    return [*send([_eval(b"EVAL", calls, keys_of(calls[:1])[:1])])[0][1]]


def read_only_script(send: Send, calls: list[Command]) -> list[Typed]:
    """Writes are sent directly."""
    replies: list[Typed] = []
    for is_read, group in groupby(calls, _is_read):
        some = [*group]
        replies += send([_eval(b"EVAL_RO", some, keys_of(some))])[0][1] if is_read else send(some)
    return replies


def script_series(send: Send, calls: list[Command]) -> list[Typed]:
    """Each call has its own script, which fails if the call does."""
    return send([(b"EVAL", CALL_ONE, b"0", *call) for call in calls])


def scripts_in_transaction(send: Send, calls: list[Command]) -> list[Typed]:
    return transaction(send, [(b"EVAL_RO" if _is_read(call) else b"EVAL", CALL_ONE, b"0", *call) for call in calls])


def tracked(send: Send, calls: list[Command]) -> list[Typed]:
    send(lines("HELLO 3", "CLIENT TRACKING ON"))
    return send(calls)


def tracked_script(send: Send, calls: list[Command]) -> list[Typed]:
    send(lines("HELLO 3", "CLIENT TRACKING ON"))
    return script(send, calls)


DIRECT_ROUTES: list[Route] = [alone, pipelined, transaction, watched, tracked]
SCRIPT_ROUTES: list[Route] = [
    script, undeclared_script, read_only_script, script_series, scripts_in_transaction, tracked_script,
]  # fmt: skip


# Servers.

_CONTROL = re.compile(r"(info|config|hello|client|ping|redraft)\b")
_LISTEN = lines("PSUBSCRIBE __keyevent@*")
_SETTINGS = lines("CONFIG SET notify-keyspace-events EAmn")
_RESET = lines("CONFIG RESETSTAT")
_INFO = lines("INFO stats commandstats errorstats")


class Observation(NamedTuple):
    """What some calls have caused."""

    replies: list[Typed]
    events: list[tuple[bytes, bytes]]
    """The key and channel of each keyspace event other than `keymiss`, ordered by key and then by time."""
    lookups: dict[str, int]
    """The hits, the misses, and each key's `keymiss` events."""
    counts: dict[str, int]
    """The cluster's `commandstats` and `errorstats`."""
    local_counts: dict[str, int]
    """Those of the client's node."""


def _counts(info: str) -> Counter[str]:
    counts = Counter({code: int(count) for code, count in re.findall(r"errorstat_([^:]+):count=(-?\d+)", info)})
    for name, fields in re.findall(r"cmdstat_(\S+):(\S+)", info):
        counts.update({f"{name} {field}": int(count) for field, count in re.findall(r"(\w*calls)=(-?\d+)", fields)})
    return counts


def _observation(
    replies: list[Typed], messages: list[Typed], infos: list[str], duplicates: Iterable[dict[str, int]] = ()
) -> Observation:
    """`infos` starts with that of the client's node."""
    events = sorted([(key, channel) for _, (_, _, channel, key) in messages], key=lambda event: event[0])
    lookups = Counter(str(event) for event in events if event[1].endswith(b":keymiss"))
    total: Counter[str] = Counter()
    for info in infos:
        lookups.update({name: int(count) for name, count in re.findall(r"keyspace_(hits|misses):(\d+)", info)})
        total.update(_counts(info))
    for each in duplicates:
        total.subtract(each)
    counts, local_counts = (
        {name: count for name, count in each.items() if count and not _CONTROL.match(name)}
        for each in (total, _counts(infos[0]))
    )
    others = [event for event in events if not event[1].endswith(b":keymiss")]
    return Observation(replies, others, dict(lookups), counts, local_counts)


def _is_push(reply: Typed) -> bool:
    return isinstance(reply, tuple) and reply[0] == ">"


def observe_redis(port: int, route: Route, groups: list[list[Command]]) -> list[Observation]:
    """Empty a Redis server, and send it each group of calls by a route."""
    client, admin, listener = (TypedConnection(port) for _ in range(3))

    def send(commands: Sequence[Command]) -> list[Typed]:
        replies = client.pipeline(commands)
        while len(replies := [each for each in replies if not _is_push(each)]) < len(commands):
            replies.append(client.read())
        return replies

    admin.pipeline([(b"FLUSHALL",), *_SETTINGS])
    listener.pipeline(_LISTEN)
    found = []
    for calls in groups:
        admin.pipeline(_RESET)
        replies = route(send, calls)
        listener.send([b"PING"])
        messages = [*iter(listener.read, ("*", [b"pong", b""]))]
        found.append(_observation(replies, messages, [admin.pipeline(_INFO)[0].decode()]))
    admin("CONFIG", "SET", "notify-keyspace-events", "")
    for connection in client, admin, listener:
        connection.close()
    return found


LAYOUTS = {  # nodes, shards, replicas per shard, and whether the client's node leads the first shard
    "1 shard, leader": (1, 1, 1, True),
    "1 shard, follower": (2, 1, 2, False),
    "1 shard, no replica": (2, 1, 1, False),
    "8 shards, leader": (1, 8, 1, True),
    "8 shards, follower": (2, 8, 2, False),
    "8 shards, few replicas": (3, 8, 1, False),
}


def cluster(layout: str) -> tuple[Fleet, int]:
    """A cluster in which the lowest node with a replica leads each shard, and the client's node."""
    size, shards, copies, leads = LAYOUTS[layout]
    world = type("World", (ShardedWorld,), {"shards": shards, "copies": copies, "_check": lambda _: None})
    fleet = Fleet(size, world=world, notify_keyspace_events="EAmn", redis_version="8.8.0")
    for replicas in zip(*(each.node.shards for each in fleet.worlds.values()), strict=True):
        first = next(each for each in replicas if each.shard.has_data)
        if first.shard.raft.leader is None:
            first.shard.raft.campaign()
        first.activate()
    if size > 1:
        fleet[1].node.config.raft.campaign()
    know_each_other(fleet)
    fleet.pass_time(2 * RAFT_TICK_MS)
    node = 1 if leads else 2
    assert (fleet[node].node.shards[0].shard.raft.leader is not None) == leads
    return fleet, node


class FleetClient:
    """A client of an in-process node that reads replies with their types."""

    def __init__(self, fleet: Fleet, node: int) -> None:
        self._fleet = fleet
        self.client = fleet[node].connect()

    def send(self, commands: Sequence[Command]) -> list[Typed]:
        self.client.send(b"".join(map(hiredis.pack_command, commands)))
        self._fleet.settle()
        replies = self.take()
        for _ in commands:
            if len(replies) < len(commands):  # a blocking command waits for its short timeout
                self._fleet.pass_time(RAFT_TICK_MS)
                replies += self.take()
        assert len(replies) == len(commands), (commands, replies)
        return replies

    def take(self) -> list[Typed]:
        data, self.client.raw = self.client.raw, b""
        stream, replies = BytesIO(data), []
        while stream.tell() < len(data):
            replies.append(read_typed(stream))
        return [each for each in replies if not _is_push(each)]


def _settle(fleet: Fleet) -> None:
    """Run until every replica has applied all entries."""
    for world in fleet.worlds.values():
        for each in world.node.shards:
            send_commit_to_all(each.shard.raft)
            if each.shard.raft.has_ready():
                each.request_drive()
    fleet.settle()


def observe_fleet(
    fleet: Fleet, node: int, route: Route, groups: list[list[Command]], *, with_events: bool = True
) -> list[Observation]:
    """Like `observe_redis`, for a client of one node of an in-process cluster."""
    client, listener = FleetClient(fleet, node), FleetClient(fleet, node)
    admins = [fleet[each].connect() for each in sorted(fleet.worlds, key=lambda each: each != node)]
    assert not isinstance(client.send(lines("FLUSHALL"))[0], ReplyError)
    _settle(fleet)
    if with_events:
        listener.send(_LISTEN)
    found = []
    for calls in groups:
        for admin in admins:
            admin.world.node.stats.recorder.reset_statistics()
        replies = route(client.send, calls)
        _settle(fleet)
        infos = [admin(*_INFO[0]).decode() for admin in admins]
        duplicates = [
            counts
            for each in (admin.world.node.stats.recorder.remote_duplicates for admin in admins)
            for counts in (
                each.errors,
                {f"{command.name} calls": count for command, count in each.calls.items()},
                {f"{command.name} failed_calls": count for command, count in each.failed_calls.items()},
            )
        ]
        found.append(_observation(replies, listener.take(), infos, duplicates))
    for each in client.client, listener.client, *admins:
        each.hang_up()
    return found
