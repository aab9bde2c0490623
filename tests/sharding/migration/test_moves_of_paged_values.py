"""A paged value migrates while it is written to: it is copied once, and then patched."""

from __future__ import annotations

import gc
from random import Random

import pytest

from redraft.cluster.slot_moves import MoveSlots
from redraft.commands import slot_moves
from redraft.commands.slot_patches import PATCH_SUFFIX, MissingCopyError
from redraft.ids import GroupId
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.undo_log import KeyspaceUndoLog
from redraft.levels import PAGED_GROUPS
from redraft.sharding.migration import chunks, task
from redraft.sharding.migration.internal_client import JobFailedError
from redraft.sharding.migration.paged_copies import PagedCopies
from redraft.values import codec
from redraft.values.btree.store import PAGE_PREFIX
from redraft.values.members import Members
from redraft.values.paged.comparison import edits_between
from redraft.values.paged.edits import SetHeader
from redraft.values.sorted_set import SortedSet
from redraft.values.stream_groups import Group
from redraft.values.thresholds import Thresholds
from support.cross_shard import B, run, sharded_fleet, start
from support.fleet import RAFT_TICK_MS
from support.large_commands import SETUP, TYPES, LargeCommands
from support.pages import PagedShell
from support.shards import finish_moves
from support.tries import tries

NAMED = b"0", b"a"


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunks, "CHUNK_KEYS", 40)
    monkeypatch.setattr(chunks, "CHUNK_BYTES", 1000)


class Transfer:
    """Sends the key `a` from one shell to another."""

    def __init__(self, source: PagedShell, destination: PagedShell) -> None:
        self.source, self.destination, self.changed = source, destination, set()
        self.copies = PagedCopies(source.keyspace.cold_store.pages, self.changed)
        self.patches = 0

    def send(self, between=lambda: None) -> int:
        """One round. Returns its bytes."""
        self.changed.clear()
        size, keyspace = 0, self.source.keyspace
        for chunk in chunks.record_chunks(keyspace, [NAMED], self.changed, self.copies, 0, is_quiet=lambda: False):
            self.destination("EXISTS", "a")
            slot_moves._import(self.destination.context, chunk, 0)
            self.patches += chunk[0].endswith(PATCH_SUFFIX)
            size += sum(map(len, chunk))
            between()
        self.destination.keyspace.check()
        return size


def contents(shell: PagedShell) -> object:
    """The members of a hash or set may have other positions."""
    database = shell.keyspace.database(0)
    if b"a" not in database:
        return None
    value, deadline_ms = codec.decode(database.record(b"a"))
    if isinstance(value, Members) and not (value.compact or isinstance(value, SortedSet)):
        columns = [getattr(value, name) for name in ("members", "values", "times") if hasattr(value, name)]
        return value.tag, sorted(zip(*columns, strict=True)), deadline_ms
    return codec.encode(bytes(value) if isinstance(value, bytearray) else value, deadline_ms)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("seed", range(tries(2)))
@pytest.mark.parametrize("kind", TYPES)
def test_patches_give_the_value_whatever_happens_between_chunks(kind: str, seed: int) -> None:
    random = Random(f"{kind}/{seed}")
    commands, source = LargeCommands(kind, random), PagedShell(budget_bytes=1)
    destination = PagedShell(page_bytes=100, paged_value_bytes=random.choice((1, 1 << 20)), budget_bytes=1)
    transfer = Transfer(source, destination)
    for shell in (source, destination):
        shell.keyspace.thresholds = Thresholds(hash_max_listpack_entries=8, zset_max_listpack_entries=8)
    for line in SETUP.get(kind, ()):
        source.run(line)

    def write() -> None:
        source.run(commands.draw())
        source.image.settle()
        transfer.changed.add(NAMED)

    def disturb() -> None:
        match random.randrange(40):
            case 0 | 1 | 5 | 6:
                write()
            case 2:
                source.image.flush()
            case 3:
                undo_log = KeyspaceUndoLog(source.keyspace)
                source.run(commands.draw())
                undo_log.undo()
            case 4:
                destination.restart()

    for _ in range(12):
        for _ in range(random.choice((1, 5, 100 if kind == "stream" else 30))):
            write()
        transfer.send(disturb)
        transfer.send()
        assert contents(destination) == contents(source)
    assert transfer.patches


CROWD_WRITES = {
    "XADD {key} IDMP p{name} {number} * f v": 60, "XREADGROUP GROUP g c{name} COUNT 3 STREAMS {key} >": 60,
    "XGROUP CREATECONSUMER {key} g c{name}": 20, "XGROUP DELCONSUMER {key} g c{name}": 30,
    "XGROUP CREATE {key} g 0 MKSTREAM": 20, "XGROUP DESTROY {key} g": 1, "XCFGSET {key} IDMP-MAXSIZE {number}": 1,
    "XCFGSET {key} IDMP-DURATION {number}": 1, "COPY a b REPLACE": 2, "COPY b a REPLACE": 2,
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(6)))
def test_consumers_and_producers_arrive_in_their_order(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunks, "CHUNK_KEYS", 7)
    random, source = Random(seed), PagedShell(page_bytes=(64, 300, 2000)[seed % 3], budget_bytes=1)
    destination = PagedShell(page_bytes=100, paged_value_bytes=(1, 1 << 20)[seed % 2], budget_bytes=1)
    transfer = Transfer(source, destination)
    for turn in range(30):
        for line in random.choices([*CROWD_WRITES], [*CROWD_WRITES.values()], k=random.choice((2, 10, 100))):
            source.now_ms += 60
            source(
                *line.format(key=random.choice("aab"), name=random.randrange(25), number=random.randint(1, 6)).split()
            )
            source.image.settle()
        if turn % 10 == 9:
            transfer.copies.forget(NAMED)
        transfer.send(lambda: random.randrange(10) or destination.restart())
        assert contents(destination) == contents(source)
    assert transfer.patches


GROUP_WRITES = {
    "XADD {key} IDMP p {step} * f v": 30, "XREADGROUP GROUP {group} c{number} COUNT {number} STREAMS {key} >": 80,
    "XGROUP CREATE {key} {group} 0 MKSTREAM": 30, "XGROUP DESTROY {key} {group}": 5, "XGROUP SETID {key} {group} 0": 5,
    "XGROUP DELCONSUMER {key} {group} c{number}": 20, "XTRIM {key} MAXLEN 12 DELREF": 5, "DEL b": 1,
    "COPY a b REPLACE": 1, "COPY b a REPLACE": 1,
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(6)))
def test_many_groups_arrive_whatever_happens_between_chunks(seed: int) -> None:
    random, source = Random(seed), PagedShell(page_bytes=(64, 150, 400)[seed % 3], budget_bytes=1)
    destination = PagedShell(page_bytes=100, paged_value_bytes=(1, 1 << 20)[seed % 2], budget_bytes=1)
    transfer = Transfer(source, destination)

    def write() -> None:
        (line,) = random.choices([*GROUP_WRITES], [*GROUP_WRITES.values()])
        numbers = {"group": random.randrange(12), "number": random.randint(1, 6), "step": source.entries}
        source.now_ms += 1
        source(*line.format(key=random.choice("aaab"), **numbers).split())
        source.image.settle()
        transfer.changed.add(NAMED)

    for turn in range(20):
        for _ in range(random.choice((2, 10, 80))):
            write()
        if turn % 7 == 6:
            transfer.copies.forget(NAMED)
        transfer.send(lambda: random.choice((write, write, source.image.flush, destination.restart))())
        transfer.send()
        assert contents(destination) == contents(source)
    assert transfer.patches


def source_with_groups(count: int, pending: int, level: int = PAGED_GROUPS) -> PagedShell:
    source = PagedShell(page_bytes=1024)
    source.level = level
    for number in range(pending):
        source("XADD", "a", number + 1, "f", "v")
    for group in range(count):
        source("XGROUP", "CREATE", "a", group, 0, "MKSTREAM")
        source("XREADGROUP", "GROUP", group, "c", "STREAMS", "a", ">")
    source.restart()
    return source


@pytest.mark.slow
@pytest.mark.parametrize("pending", [0, 6])
def test_a_chunk_visits_a_few_groups_and_a_patch_those_that_changed(
    pending: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    built, build = [0], Group.__init__

    def counted(*arguments) -> None:
        built[-1] += 1
        build(*arguments)

    def groups_built(count: int) -> tuple[int, int]:
        source, destination = source_with_groups(count, pending), PagedShell(page_bytes=1024)
        built[:] = [0]
        (transfer := Transfer(source, destination)).send(lambda: built.append(0))
        per_chunk = max(built)
        destination.restart()
        for line in ("XADD a * f v", "XREADGROUP GROUP 7 c STREAMS a >", "XGROUP DESTROY a 30", "XGROUP CREATE a x 0"):
            source.run(line)
        source.image.flush()
        built[:] = [0]
        transfer.send()
        (per_patch,) = built
        assert contents(destination) == contents(source)
        return per_chunk, per_patch

    monkeypatch.setattr(Group, "__init__", counted)
    monkeypatch.setattr(chunks, "CHUNK_BYTES", 20_000)
    assert groups_built(50) == groups_built(500)


def test_below_their_feature_level_all_groups_are_in_the_first_portion_and_the_header() -> None:
    stream = source_with_groups(20, 6, PAGED_GROUPS - 1).stored(b"a")
    assert len(stream.portion(0, 1).groups) == 20
    assert [*map(type, edits_between(stream.copy(), stream, 0, 0))] == [SetHeader]


def test_a_patch_finds_producers_that_differ_only_in_their_ids() -> None:
    source = PagedShell()
    for key in "ab":
        for number in range(20):
            source("XADD", key, "IDMP", number, key, "*", "f", "v")
    source.image.settle()
    (transfer := Transfer(source, PagedShell())).send()
    source("RENAME", "b", "a")
    transfer.send()
    assert transfer.patches
    assert contents(transfer.destination) == contents(source)


def filled_transfer() -> Transfer:
    source = PagedShell(page_bytes=256, budget_bytes=1)
    source("RPUSH", "a", *range(3000))
    source.image.flush()
    transfer = Transfer(source, PagedShell())
    transfer.send()
    return transfer


@pytest.mark.parametrize("restarts", [False, True])
def test_the_pages_of_a_snapshot_are_deleted_once_it_is_gone(restarts: bool) -> None:
    transfer = filled_transfer()
    source = transfer.source
    source("DEL", "a")
    source.image.flush()
    assert len(source.image.records) > 50
    source.load() if restarts else transfer.copies.close()
    source.image.flush()
    assert not any(key.startswith(PAGE_PREFIX) for key in source.image.records)


def test_a_new_image_ends_the_attempt() -> None:
    transfer = filled_transfer()
    transfer.source("LPOP", "a")
    transfer.source.image.flush(is_new_image=True)
    with pytest.raises(JobFailedError):
        transfer.send()


def test_a_patch_for_an_evicted_copy_is_refused() -> None:
    transfer = filled_transfer()
    transfer.source("LPOP", "a")
    transfer.destination("DEL", "a")
    with pytest.raises(MissingCopyError):
        transfer.send()


@pytest.mark.slow
@pytest.mark.parametrize("layout", ["one node", "remote"])
@pytest.mark.parametrize("evicts", [False, True])
def test_the_slots_are_frozen_only_for_the_last_changes(
    layout: str, evicts: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet, frozen_chunks, pushed = sharded_fleet(layout, paged_value_size=1000, page_size=128), [], 2000
    run(fleet, f"RPUSH {B} {' '.join(map(str, range(pushed)))}")
    fleet.pass_time(2 * RAFT_TICK_MS)
    clients, chunk_command, apply_patch = [], task.MigrationTask._chunk_command, slot_moves.apply_patch

    def write_with_each_chunk(self, *words):
        if self.progress.phase == "seals":
            frozen_chunks.append(words[0])
        elif self._next_chunk % 4 == 0:
            clients.append(start(fleet, f"LPOP {B}", f"RPUSH {B} {pushed + len(clients)}", node=2))
        return chunk_command(self, *words)

    def evict_once(context, database, key, *others):
        monkeypatch.setattr(slot_moves, "apply_patch", apply_patch)
        database.delete(key)
        return apply_patch(context, database, key, *others)

    monkeypatch.setattr(task.MigrationTask, "_chunk_command", write_with_each_chunk)
    if evicts:
        monkeypatch.setattr(slot_moves, "apply_patch", evict_once)
    fleet[1].node.network.proposals.propose(MoveSlots(((4096, 8191),), GroupId(1)), lambda _: None)
    finish_moves(fleet)
    assert fleet[1].node.config.metadata.ended[-1].end.attempts == 1 + evicts
    assert (len(clients) > 10, len(frozen_chunks) <= 3) == (True, True)
    assert [len(each.replies()) for each in clients] == [2] * len(clients)
    (elements,) = run(fleet, f"LRANGE {B} 0 -1")
    assert sorted(map(int, elements)) == list(range(len(clients), pushed + len(clients)))


@pytest.mark.parametrize(("changes", "searched"), [(1, [1, 0]), (19, [19, 0]), (20, [0])])
def test_only_few_changes_are_searched_for_paged_values(
    changes: int, searched: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """One of the changed keys is paged, so even a single change gets a round before the seal."""
    monkeypatch.setattr(task, "THROTTLED_CHANGES", 20)
    fleet = sharded_fleet("one node", paged_value_size=1000, page_size=128)
    strings, elements = [f"{{{B}}}{number}" for number in range(changes - 1)], [b"%d" % n for n in range(500)]
    run(fleet, f"RPUSH {B} {b' '.join(elements).decode()}", *[f"SET {key} value" for key in strings])
    fleet.pass_time(2 * RAFT_TICK_MS)
    copy_changes, has_paged_changes = task.MigrationTask._copy_changes, task.MigrationTask._has_paged_changes
    visited, left = [], []

    async def after_writes(migration):
        for key in (*strings, B):
            migration.on_write(migration._keyspace.databases[0], key.encode(), True)
        await copy_changes(migration)
        left.append(len(migration._changed))

    def counting(migration, **options):
        visited.append(len(migration._changed))
        return has_paged_changes(migration, **options)

    monkeypatch.setattr(task.MigrationTask, "_copy_changes", after_writes)
    monkeypatch.setattr(task.MigrationTask, "_has_paged_changes", counting)
    fleet[1].node.network.proposals.propose(MoveSlots(((4096, 8191),), GroupId(1)), lambda _: None)
    finish_moves(fleet)
    assert (visited, left) == (searched, [0])
    assert fleet[1].node.config.metadata.ended[-1].end.is_done
    assert run(fleet, f"LRANGE {B} 0 -1", f"EXISTS {B} {' '.join(strings)}") == [elements, changes]


def test_a_snapshot_keeps_no_other_garbage() -> None:
    source = PagedShell()
    source("RPUSH", "a", *range(2000))
    source("RPUSH", "other", *range(2000))
    source.image.flush()
    (transfer := Transfer(source, PagedShell())).send()
    before = len(source.image.records)
    for number in range(30):
        for key in ("a", "other"):
            source("LSET", key, 1000, number)
        source.image.flush()
    assert len(source.image.records) <= before + source.stored(b"a").trees()[0].height + 2
    transfer.send()
    assert contents(transfer.destination) == contents(source)


def test_a_comparison_without_differences_is_done_in_steps() -> None:
    source, members = PagedShell(), [f"member:{number}" for number in range(5000)]
    source("SADD", "a", *members)
    source.image.settle()
    (transfer := Transfer(source, PagedShell())).send()
    source("SADD", "rebuilt", *members)
    source("RENAME", "rebuilt", "a")
    source.image.settle()
    assert transfer.send() < 100
    assert transfer.patches >= 3


def test_a_changed_bit_costs_one_block() -> None:
    source = PagedShell(page_bytes=8192)
    source("SETBIT", "a", 8_000_000, 1)
    source.image.settle()
    (transfer := Transfer(source, PagedShell())).send()
    source("SETBIT", "a", 4_000_000, 1)
    assert transfer.send() < 300
    assert contents(transfer.destination) == contents(source)


def test_a_replica_that_unpages_between_patches_still_knows_of_overlapping_nodes() -> None:
    source, destination = PagedShell(), PagedShell(paged_value_bytes=1 << 20)
    source.keyspace.thresholds = Thresholds(stream_node_max_entries=4)
    for number in range(1, 201):
        source("XADD", "a", f"{number}-0", "f", "v")
    source.image.settle()
    (transfer := Transfer(source, destination)).send()
    for number in (*range(201, 404), 9000):
        source("XADD", "a", f"{number}-0", "f", "v")
    source("XDEL", "a", "9000-0")
    source("XSETID", "a", "403-0", "MAXDELETEDID", "1-0")
    for number in range(404, 410):
        source("XADD", "a", f"{number}-0", "f", "v")
    transfer.send(lambda: transfer.patches > 1 or destination.image.settle())
    assert transfer.patches > 1
    assert source.stored(b"a").has_overlap
    assert destination.stored(b"a").has_overlap


def test_a_reload_ends_the_attempt() -> None:
    source = PagedShell()
    source("RPUSH", "a", *range(2000))
    source.image.settle()
    with pytest.raises(JobFailedError):
        Transfer(source, PagedShell()).send(lambda: Keyspace().inherit(source.keyspace))


@pytest.mark.slow
def test_a_failed_attempt_frees_its_snapshots_without_the_garbage_collector(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = sharded_fleet("one node", paged_value_size=1000, page_size=128)
    run(fleet, f"RPUSH {B} {' '.join(map(str, range(500)))}")
    fleet.pass_time(2 * RAFT_TICK_MS)

    def fail_once(self):
        monkeypatch.undo()
        raise JobFailedError

    monkeypatch.setattr(PagedCopies, "_require_pages", fail_once)
    gc.collect()
    gc.disable()
    try:
        fleet[1].node.network.proposals.propose(MoveSlots(((4096, 8191),), GroupId(1)), lambda _: None)
        finish_moves(fleet)
        assert fleet[1].node.config.metadata.ended[-1].end.attempts == 2
        assert not any(type(each) is JobFailedError for each in gc.get_objects())
    finally:
        gc.enable()
