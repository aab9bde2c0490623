"""Slot migration is transparent to clients (`sharding.migration.manager`)."""

from __future__ import annotations

from itertools import pairwise
from types import SimpleNamespace
from typing import Any, cast

import pytest

from redraft.cluster.slot_moves import CancelMove, MoveSlots
from redraft.errors import CommandError
from redraft.ids import SLOT_COUNT, GroupId
from redraft.node.base.slot_map import FROZEN, SlotMap
from redraft.node.forwarding.read_index import TIMEOUT_TICKS
from redraft.slots import key_slot, ranges_of
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import FourShardWorld, ShardedWorld, finish_moves, fleet_of_four, know_each_other, shard_index_of

KEYS = [f"key-{number}" for number in range(40)]


@pytest.fixture
def fleet() -> Fleet:
    """Three nodes and four shards; the first leads the first shard, the second all others."""
    return fleet_of_four()


def keys_at(fleet: Fleet, place: int) -> list[str]:
    return [key for key in KEYS if shard_index_of(key.encode(), cast(ShardedWorld, fleet[1])) == place]


def ask_to_move(fleet: Fleet, keys: list[str], to: int) -> None:
    """Migrate the slots of the given keys to a shard."""
    errors: list[CommandError | None] = []
    slots = ranges_of({key_slot(key.encode()) for key in keys})
    fleet[3].node.network.proposals.propose(MoveSlots(slots, GroupId(to + 1)), errors.append)
    fleet.settle()
    assert errors == [None]


def holders(fleet: Fleet, node: int, key: str) -> list[int]:
    """Return the indexes of a node's shards that contain a key."""
    shards = fleet[node].node.shards
    return [
        shard_ctx.shard_index
        for shard_ctx in shards
        if shard_ctx.shard.keyspace.databases[0].peek(key.encode()) is not None
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("source", "to"), [(0, 2), (1, 0), (1, 3)])
def test_keys_migrate_with_their_slots(fleet: Fleet, source: int, to: int) -> None:
    client = fleet[3].connect()
    assert say(fleet, client, *[f"SET {key} v" for key in KEYS]) == [b"OK"] * len(KEYS)
    moved = keys_at(fleet, source)
    ask_to_move(fleet, moved, to)
    finish_moves(fleet)
    for node in (1, 2, 3):
        assert [holders(fleet, node, key) for key in moved] == [[to]] * len(moved)
        there = fleet[node].connect()
        assert say(fleet, there, *[f"GET {key}" for key in KEYS]) == [b"v"] * len(KEYS)
        assert say(fleet, there, "DBSIZE") == [len(KEYS)]
        assert say(fleet, there, *[f"INCR {key}-{node}" for key in KEYS]) == [1] * len(KEYS)
        assert say(fleet, there, *[f"DEL {key}-{node}" for key in KEYS]) == [1] * len(KEYS)


def move_while(fleet: Fleet, source: int, to: int, *lines: str, every: int = 1) -> list[list[object]]:
    """Migrate a shard's slots while clients of all nodes repeat the same commands; return each client's replies."""
    clients = {node: fleet[node].connect() for node in (1, 2, 3)}
    ask_to_move(fleet, keys_at(fleet, source), to)
    replies: list[list[object]] = []
    for number in range(40):
        for client in () if number % every else clients.values():
            client.ask(*lines)
        for world in fleet.worlds.values():
            world.clock.ns += RAFT_TICK_MS * 1_000_000 // 4
            world.node.raft_tick()
        fleet.tick_all()
        fleet.tick_all()
    finish_moves(fleet)
    for client in clients.values():
        replies.append(client.replies())
    return replies


@pytest.mark.slow
def test_migration_is_transparent_to_writing_clients(fleet: Fleet) -> None:
    moved = keys_at(fleet, 1)
    replies = move_while(fleet, 1, 2, *[f"INCR {key}" for key in moved])
    assert [len(each) for each in replies] == [40 * len(moved)] * 3
    assert say(fleet, fleet[1].connect(), *[f"GET {key}" for key in moved]) == [b"120"] * len(moved)
    for place, key in enumerate(moved):
        reported = [value for each in replies for value in each[place :: len(moved)]]
        assert sorted(reported) == list(range(1, 121)), key  # type: ignore[type-var]


@pytest.mark.slow
def test_transactions_and_all_shard_commands_work_during_a_migration(fleet: Fleet) -> None:
    one = keys_at(fleet, 1)[0]
    all_keys = " ".join(KEYS)
    assert say(fleet, fleet[1].connect(), f"MSET {' '.join(f'{key} v' for key in KEYS)}") == [b"OK"]
    lines = ("MULTI", f"INCR {one}x", f"INCR {one}x", "EXEC", f"EXISTS {all_keys}", "DBSIZE", f"DEL {one}x")
    for each in move_while(fleet, 1, 0, *lines, every=4):
        assert each[4::7] == [len(KEYS)] * 10
        assert set(map(str, each[5::7])) <= {str(len(KEYS)), str(len(KEYS) + 1)}


def test_a_blocked_client_follows_its_key(fleet: Fleet) -> None:
    key = keys_at(fleet, 1)[0]
    waiting = [fleet[node].connect() for node in (1, 2, 3)]
    for client in waiting:
        assert say(fleet, client, f"BLPOP {key} 0") == []
    ask_to_move(fleet, [key], 3)
    finish_moves(fleet)
    assert say(fleet, fleet[1].connect(), f"RPUSH {key} a b c") == [3]
    assert sorted(str(client.replies()) for client in waiting) == [
        str([[key.encode(), each]]) for each in (b"a", b"b", b"c")
    ]


def test_only_one_watcher_of_a_moved_key_overwrites_it(fleet: Fleet) -> None:
    key = keys_at(fleet, 1)[0]
    clients = [fleet[node].connect() for node in (1, 2, 3)]
    for client in clients:
        assert say(fleet, client, f"WATCH {key}") == [b"OK"]
    ask_to_move(fleet, [key], 3)
    finish_moves(fleet)
    assert [say(fleet, client, "MULTI", f"SET {key} 1", "EXEC")[-1] for client in clients] == [[b"OK"], None, None]


def test_ttls_and_idempotency_records_migrate(fleet: Fleet) -> None:
    key, other = keys_at(fleet, 1)[:2]
    client = fleet[3].connect()
    assert say(fleet, client, f"SET {key} v PX 60000", f"REDRAFT ONCE a-name INCR {other}") == [b"OK", 1]
    ask_to_move(fleet, [key, other], 0)
    finish_moves(fleet)
    (left,) = say(fleet, client, f"PTTL {key}")
    assert isinstance(left, int)
    assert 0 < left < 60_000
    assert say(fleet, client, f"REDRAFT ONCE a-name INCR {other}", f"GET {other}") == [1, b"1"]


@pytest.mark.slow
@pytest.mark.parametrize("redirect", ["proxy", "moved"])
@pytest.mark.parametrize("killed", [(1,), (2,), (1, 3)])
def test_a_migration_survives_leader_failures(fleet: Fleet, killed: tuple[int, ...], redirect: str) -> None:
    moved = keys_at(fleet, 1)
    client = fleet[3].connect()
    assert say(fleet, client, *[f"SET {key} v" for key in KEYS]) == [b"OK"] * len(KEYS)
    fleet[3].node.network.proposals.propose(
        MoveSlots(ranges_of({key_slot(key.encode()) for key in moved}), GroupId(1)), lambda _: None
    )
    for world in fleet.worlds.values():
        world.settings.redirect = redirect
        world.node.raft_tick()
    for _ in range(12):
        fleet.tick_all()
    for node in killed:
        fleet.kill(node)
    fleet.pass_time(120 * RAFT_TICK_MS)
    for node in killed:
        fleet.start(node)
    client = fleet[3].connect()
    finish_moves(fleet)
    fleet.pass_time(100 * RAFT_TICK_MS)
    for world in fleet.worlds.values():
        world.settings.redirect = "proxy"
    assert say(fleet, client, *[f"GET {key}" for key in KEYS]) == [b"v"] * len(KEYS)
    assert [holders(fleet, 3, key) for key in moved] == [[0]] * len(moved)


def test_a_cancelled_migration_changes_nothing(fleet: Fleet) -> None:
    moved = keys_at(fleet, 1)
    client = fleet[3].connect()
    assert say(fleet, client, *[f"SET {key} v" for key in KEYS]) == [b"OK"] * len(KEYS)
    slots = ranges_of({key_slot(key.encode()) for key in moved})
    fleet[3].node.network.proposals.propose(MoveSlots(slots, GroupId(1)), lambda _: None)
    fleet[3].node.network.proposals.propose(CancelMove(1), lambda _: None)
    finish_moves(fleet)
    (ended,) = fleet[1].node.config.metadata.ended
    assert not ended.end.is_done
    assert say(fleet, client, *[f"GET {key}" for key in KEYS], "DBSIZE") == [b"v"] * len(KEYS) + [len(KEYS)]
    assert [holders(fleet, 3, key) for key in moved] == [[1]] * len(moved)


def test_a_scan_returns_every_key_that_exists_throughout(fleet: Fleet) -> None:
    client = fleet[3].connect()
    assert say(fleet, client, *[f"SET {key} v" for key in KEYS]) == [b"OK"] * len(KEYS)
    ask_to_move(fleet, keys_at(fleet, 1), 3)
    cursor, seen = b"0", set()
    while True:
        ((cursor, keys),) = cast(
            "list[tuple[bytes, list[bytes]]]", say(fleet, client, f"SCAN {cursor.decode()} COUNT 3")
        )
        seen.update(keys)
        fleet.pass_time(RAFT_TICK_MS)
        if cursor == b"0":
            break
    assert seen == {key.encode() for key in KEYS}


def test_internal_replies_from_two_shards_are_not_sent_to_a_socket(fleet: Fleet) -> None:
    slots = ranges_of({key_slot(key.encode()) for key in keys_at(fleet, 1)})
    fleet[2].node.network.proposals.propose(MoveSlots(slots, GroupId(1)), lambda _: None)
    registry, most = fleet[2].node.registry, 0
    for _ in range(100):
        for world in fleet.worlds.values():
            world.node.raft_tick()
        fleet.tick_all()
        most = max(most, len(registry.sub_sessions))
        registry.outgoing.update(dict.fromkeys(registry.sub_sessions.values()))  # as after each wait that has ended
        fleet[2].frames += fleet[2].node.take_frames()
        assert registry.take_outgoing().keys().isdisjoint(registry.sub_sessions.values())
    assert most == 2
    assert not fleet[2].node.config.metadata.moves


@pytest.mark.slow
def test_a_migration_spans_several_ticks_when_one_node_leads_both_shards() -> None:
    """On such a node every internal command completes immediately."""
    fleet = Fleet(1, world=FourShardWorld)
    fleet.elect()
    for shard_ctx in fleet[1].node.shards[1:]:
        shard_ctx.shard.raft.campaign()
    know_each_other(fleet)
    node, client, name = fleet[1].node, fleet[1].connect(), KEYS[0]
    say(fleet, client, *[f"SET {{{name}}}{number} {'v' * 1_000_000}" for number in range(20)])
    node.network.proposals.propose(MoveSlots(ranges_of({key_slot(name.encode())}), GroupId(4)), lambda _: None)
    fleet[1].clock.look_ns = 1_000_000
    brought = [0]
    while node.config.metadata.last_move == 0 or node.config.metadata.moves:
        node.raft_tick()
        fleet.tick_all()
        brought.append(len(node.shards[3].shard.keyspace.databases[0]))
    assert brought[-1] == 20
    assert max(later - now for now, later in pairwise(brought)) <= 4


def test_a_single_node_does_not_send_internal_replies_to_a_socket() -> None:
    """Ready replies are also sent mid-tick, as soon as entries wait for the disk."""
    fleet = Fleet(size=1, world=FourShardWorld)
    fleet.elect()
    fleet.pass_time(RAFT_TICK_MS)
    world, (one, other) = fleet[1], (fleet[1].connect(), fleet[1].connect())
    one.ask("MSET " + " ".join(f"{key} v" for key in KEYS))
    other.ask("INCR n")
    other.ask("INCR n")
    node = world.node
    node.begin_tick()
    for client, data in world.inbox:
        node.receive(client.session, data)
        persists = node.drive_raft()
        node.take_frames()
        assert node.registry.take_outgoing().keys().isdisjoint(node.registry.sub_sessions.values())
        world._write(persists)
        node.on_persisted(persists)


def test_migrated_keys_are_evicted_like_any_others(fleet: Fleet) -> None:
    """They have not been accessed since, so they are evicted before newer keys."""
    client = fleet[1].connect()
    moved, later = ("{" + next(iter(keys_at(fleet, place))) + "}" for place in (1, 0))
    for node in (1, 2, 3):
        say(fleet, fleet[node].connect(), "CONFIG SET maxmemory-policy allkeys-lru")
    say(fleet, client, *(f"SET {moved}{number} {'x' * 100}" for number in range(200)))
    ask_to_move(fleet, [moved], 0)
    finish_moves(fleet)
    fleet.pass_time(1000)
    say(fleet, client, *(f"SET {later}{number} {'x' * 100}" for number in range(200)))
    say(fleet, client, f"CONFIG SET maxmemory {fleet[1].node.shards[0].memory_quota.used_bytes()[0] * 3 // 4}")
    left = [len(keys) for keys in say(fleet, client, f"KEYS {moved}*", f"KEYS {later}*")]  # type: ignore[arg-type]
    assert left[0] < 120
    assert left[1] > 180


def test_leftover_source_keys_are_neither_counted_nor_iterated(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    """Iterating over a million keys would stall each DBSIZE for half a second."""
    monkeypatch.setattr("redraft.commands.slot_moves.CLEARED_KEYS", 1)
    monkeypatch.setattr("redraft.sharding.migration.throttle.BUSY_COMMANDS_PER_SECOND", 0)
    client, tag = fleet[2].connect(), "{" + keys_at(fleet, 1)[0] + "}"
    say(fleet, client, *(f"SET {tag}{number} v" for number in range(60)))
    ask_to_move(fleet, [tag], 2)
    while fleet[1].node.config.metadata.moves:
        fleet.pass_time(RAFT_TICK_MS)
    assert fleet[2].node.shards[1].shard.keyspace.databases[0].size > 50
    monkeypatch.setattr("redraft.keyspace.slot_counts.slots_of", None)
    size, info, shards = say(fleet, client, "DBSIZE", "INFO keyspace", "REDRAFT SHARDS")
    assert size == 60
    assert b"db0:keys=60," in cast(bytes, info)
    assert [each[each.index(b"keys") + 1] for each in cast(list[list[object]], shards)] == [0, 0, 60, 0]


@pytest.mark.slow
def test_source_cleanup_emits_no_keyspace_events(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    """The source deletes the keys incrementally, and some reach their old expiry time first."""
    monkeypatch.setattr("redraft.commands.slot_moves.CLEARED_KEYS", 1)
    monkeypatch.setattr("redraft.sharding.migration.throttle.BUSY_COMMANDS_PER_SECOND", 0)
    listener, client = fleet[2].connect(), fleet[3].connect()
    tag = "{" + keys_at(fleet, 1)[0] + "}"
    say(fleet, client, *(f"SET {tag}{number} v PX 2000" for number in range(60)))
    ask_to_move(fleet, [tag], 0)
    while fleet[1].node.config.metadata.moves:
        fleet.pass_time(RAFT_TICK_MS)
    say(fleet, client, *(f"PERSIST {tag}{number}" for number in range(60)))
    fleet.pass_time(RAFT_TICK_MS)
    say(fleet, listener, "CONFIG SET notify-keyspace-events KA", "PSUBSCRIBE __key*")
    assert fleet[2].node.shards[1].shard.keyspace.databases[0].size > 50
    fleet.pass_time(2500)
    assert say(fleet, client, "DBSIZE", f"DEL {tag}0") == [60, 1]
    fleet.pass_time(RAFT_TICK_MS)
    assert [event[3] for event in listener.replies()] == [b"del"]


def test_a_read_retried_after_failover_is_routed_to_the_new_slot_owner(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The source's old leader does not respond, and the client's node replaces it."""
    key = keys_at(fleet, 1)[0]
    client = fleet[3].connect()
    assert say(fleet, client, f"SET {key} v") == [b"OK"]
    silent = fleet[2].node.shards[1]
    monkeypatch.setattr(silent.reads, "on_read_index_request", lambda *_: None)
    monkeypatch.setattr(silent.request_handler, "on_request", lambda *_: None)
    client.ask(f"GET {key}")
    fleet.pass_time(TIMEOUT_TICKS * RAFT_TICK_MS)
    ask_to_move(fleet, keys_at(fleet, 1), 2)
    finish_moves(fleet)
    assert client.replies() == []
    silent.leadership.transfer_leadership(silent.shard.raft, fleet[3].id)
    silent.activate()
    fleet.pass_time(1000)
    assert client.replies() == [b"v"]


@pytest.mark.slow
def test_slots_can_migrate_back_as_soon_as_cleanup_finishes(fleet: Fleet) -> None:
    """Cleanup takes about ten entries, and normally has low priority."""
    key = keys_at(fleet, 1)[0]
    pairs = " ".join(f"{{{key}}}{number} v" for number in range(3000))
    assert say(fleet, fleet[2].connect(), f"MSET {pairs}") == [b"OK"]
    times_ms = []
    for to in (2, 1):
        began_ns = fleet[2].clock.ns
        ask_to_move(fleet, [key], to)
        while fleet[1].node.config.metadata.moves:
            fleet.pass_time(RAFT_TICK_MS)
        times_ms.append((fleet[2].clock.ns - began_ns) // 1_000_000)
    assert max(times_ms) <= 400


def test_a_node_without_metadata_serves_no_commands_for_the_initial_slots(fleet: Fleet) -> None:
    """A newly joined node may lead a shard before it knows the current slot owners."""
    ask_to_move(fleet, keys_at(fleet, 1), 2)
    finish_moves(fleet)
    node = fleet[2].node
    node.config.versions[1:] = []
    node.config.metadata = node.config.versions[0]
    slot_map = SlotMap(node, 4)
    assert slot_map.refresh()
    assert slot_map.shard_indexes == [FROZEN] * SLOT_COUNT


def test_a_leader_without_metadata_lets_scripts_use_the_initial_slots_of_its_shard(fleet: Fleet) -> None:
    """Otherwise a transaction would be partly applied."""
    ask_to_move(fleet, keys_at(fleet, 1), 2)
    finish_moves(fleet)
    node, key, other = fleet[2].node, keys_at(fleet, 3)[0], keys_at(fleet, 0)[0]
    node.config.versions[1:] = []
    node.config.metadata = node.config.versions[0]
    node.slot_map.refresh()
    client, call = fleet[1].connect(), "EVAL return(redis.call(unpack(ARGV)))"
    assert say(fleet, client, "MULTI", f"{call} 1 {key} INCR {key}", f"INCR {key}", "EXEC")[-1] == [1, 2]
    assert say(fleet, client, f"{call} 1 {key} INCR {other}", f"GET {other}") == [1, b"1"]
    assert not node.config.metadata.shards


def test_slots_transferred_to_a_shard_that_does_not_exist_locally_are_frozen(fleet: Fleet) -> None:
    """After downtime, a node creates new shards one at a time."""
    keys = keys_at(fleet, 0)
    ask_to_move(fleet, keys, 3)
    node = fleet[2].node
    [number] = node.config.metadata.moves
    slot_map = SlotMap(cast(Any, SimpleNamespace(config=node.config, shards=node.shards[:3])), 4)
    slot_map.completed_moves = {number}
    assert slot_map.refresh()
    assert {slot_map.shard_indexes[key_slot(key.encode())] for key in keys} == {FROZEN}


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("pattern", ["*", "key-*"])
def test_a_scan_returns_each_key_once_with_non_contiguous_slots(fleet: Fleet, pattern: str) -> None:
    client = fleet[3].connect()
    say(fleet, client, *[f"SET {key} v" for key in KEYS])
    ask_to_move(fleet, keys_at(fleet, 0)[::2], 2)
    finish_moves(fleet)
    for count in (2, 1000):
        found, cursor = list[bytes](), b"0"
        while True:
            answer = say(fleet, client, f"SCAN {cursor.decode()} MATCH {pattern} COUNT {count}")[0]
            cursor, keys = cast(tuple[bytes, list[bytes]], answer)
            found += keys
            if cursor == b"0":
                break
        assert sorted(found) == sorted(key.encode() for key in KEYS)


def test_waiting_for_destination_cleanup_does_not_count_as_an_attempt(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    moved = keys_at(fleet, 0)
    with monkeypatch.context() as slow:
        slow.setattr(fleet[1].node.migration.manager, "_clear", lambda: None)
        ask_to_move(fleet, moved, 2)
        fleet.pass_time(20 * RAFT_TICK_MS)
        ask_to_move(fleet, moved, 0)
        fleet.pass_time(40 * RAFT_TICK_MS)
        assert fleet[1].node.config.metadata.moves
    finish_moves(fleet)
    assert [each.end.attempts for each in fleet[1].node.config.metadata.ended] == [1, 1]


@pytest.mark.slow
@pytest.mark.parametrize("is_source", [True, False])
def test_leader_balancing_does_not_interrupt_a_migration(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, *, is_source: bool
) -> None:
    """The copy would restart, and would never finish if a leader's clock is intermittently skewed."""
    node = fleet[2].node
    shard_ctx = next(
        shard_ctx
        for shard_ctx in node.shards[1:]
        if node.placement.leader_balancer.preferred_leaders()[shard_ctx.shard.group] != node.id
    )
    with monkeypatch.context() as slow:
        for world in fleet.worlds.values():
            slow.setattr(world.node.migration.manager, "step", lambda: None)
        source, to = (shard_ctx.shard_index, 0) if is_source else (0, shard_ctx.shard_index)
        ask_to_move(fleet, keys_at(fleet, source), to)
        fleet.pass_time(15_000)
        assert shard_ctx.shard.raft.leader is not None
    finish_moves(fleet)
    fleet.pass_time(15_000)
    assert shard_ctx.shard.raft.leader is None
