"""Offline recovery decides the transactions in doubt, and reports those that stay incomplete."""

from __future__ import annotations

import json
from contextlib import closing
from functools import reduce

import pytest

from redraft.cluster.changes import BootstrapCluster
from redraft.cluster.metadata_group import Proposal, encode_proposal
from redraft.cluster.records import NodeRecord
from redraft.keyspace.transactions import EMPTY_LEDGER, TransactionHeader, encode_header
from redraft.raft.messages import ConfState, Entry, EntryKind, HardState, SnapshotMeta
from redraft.server.recovery.transactions import ShardHistory, resolve
from redraft.shard.entry import encode, pack
from redraft.shard.transaction_entries import abort_entry, ledger_after
from redraft.storage.directory import FORMAT, DataDirectory, NodeIdentity
from redraft.storage.log_store import GroupUpdate, LogStore
from support.command_line import redraft
from support.processes import Server

KEYS = {1: b"b", 2: b"a"}


def data_of(group, word):
    """Pn, Cn and An are the steps of transaction n, which appends n to a key. W appends w, and ? is corrupt."""
    header = TransactionHeader(int(word[1:] or 0), 3, {1: 50, 2: 50}, 1)
    write, packed = pack((b"APPEND", KEYS[group], word[1:].encode() or b"w")), encode_header(header)
    commit = encode(1, 0, [pack((b"REDRAFT", b"COMMIT", packed)), write])
    prepare = encode(1, 0, [pack((b"REDRAFT", b"PREPARE", packed, commit))])
    return {"P": prepare, "C": commit, "A": abort_entry(header), "W": encode(1, 0, [write]), "?": b"?"}[word[0]]


def history(group, text):
    """The image covers the entries before a bar."""
    words, flushed = text.replace("|", "").split(), len(text.rpartition("|")[0].split())
    log = [Entry(index, int(word != "?"), data=data_of(group, word)) for index, word in enumerate(words, 1)]
    return ShardHistory(reduce(ledger_after, [each.data for each in log[:flushed]], EMPTY_LEDGER), log[flushed:], log)


@pytest.mark.parametrize(
    ("first", "second", "outcomes", "missing"),
    [
        ("P1 C1", "P1 C1 |", {}, 0),
        ("P1", "P1 |", {1: "C1", 2: "C1"}, 0),
        ("P1 |", "P1 C1", {1: "C1"}, 0),
        ("P1", "W", {1: "A1"}, 0),
        ("P1", None, {1: "A1"}, 0),
        ("P1", "P1 C1 P2 C2 P3 C3 |", {1: "C1"}, 2),
        ("P1", "P2 C2", {1: "A1"}, 1),
        ("P1 ? ? W", "P1 ? W", {(1, 2): "C1", (2, 2): "C1"}, 0),
        ("P1 | ? W", "W", {(1, 2): "A1"}, 0),
        ("P1 ? C1", "? C1", {}, 0),
        ("P1 ? ? A2", "P1 C1", {(1, 2): "C1"}, 0),
        ("P1 ? ? C2", "P1 C1 P2 C2", {(1, 2): "C1"}, 0),
        ("? ? P2 C2", "P1 C1 P2 C2", {}, 1),
    ],
)
def test_outcomes_follow_from_the_surviving_entries(first, second, outcomes, missing):
    found = resolve({group: history(group, text) for group, text in enumerate((first, second), 1) if text})
    wanted = {at: data_of(at if isinstance(at, int) else at[0], word) for at, word in outcomes.items()}
    assert {group: only for group, (only,) in found.appended.items()} | found.replaced == wanted
    warnings = [line.partition(" cross-shard")[0] for line in found.report if line.startswith("warning")]
    assert warnings == [f"warning: shard 1 lacks its part of {missing}"] * bool(missing)


def stopped_node(path, node, voters, *logs):
    founding = BootstrapCluster({each: NodeRecord("") for each in voters}, shards=2)
    data = [[encode_proposal(Proposal(1, 1, founding))]]
    data += [[data_of(group, word) for word in text.split()] for group, text in enumerate(logs, 1)]
    identity = NodeIdentity(FORMAT, node, "old", [*voters], shards=2)
    with DataDirectory(path, identity) as directory, closing(LogStore.of(directory)) as store:
        for group, log in enumerate(data):
            store.restore(group, SnapshotMeta(conf=ConfState(voters=voters)))
            entries = [Entry(index, 1, EntryKind.NORMAL, each) for index, each in enumerate(log, 1)]
            store.write([GroupUpdate(group, HardState(1, 1, 1), entries)])
    return path


def values_after_a_write(path):
    server = Server(path, "--port", "0").wait_ready()
    try:
        client = server.client()
        return [client.append(key, ".") and client.get(key) for key in KEYS.values()]
    finally:
        server.kill()


def test_recover_completes_what_it_can_and_warns_of_the_rest(tmp_path):
    path = stopped_node(tmp_path / "n1", 1, (1, 2, 3), "P1", "P1 C1 P2 C2 P3")
    status, text = redraft("recover", "--dir", path, "--yes")
    assert (status, "shard 1 lacks its part of 1 cross-shard commit that shard 2 has" in text) == (0, True)
    assert values_after_a_write(path) == [b"1.", b"12."]


def test_merged_survivors_commit_what_they_prepared_between_them(tmp_path):
    one = stopped_node(tmp_path / "n1", 1, (1, 2, 3), "W P1", "W")
    two = stopped_node(tmp_path / "n2", 2, (1, 2, 3), "W", "W P1")
    status, text = redraft("recover", "--dir", one, "--dir", two, "--to", tmp_path / "new", "--yes")
    assert (status, text.count("was in doubt, and is committed")) == (0, 2)
    assert values_after_a_write(tmp_path / "new") == [b"w1.", b"w1."]


def test_repair_restores_a_lost_commit_in_its_place(tmp_path):
    path = stopped_node(tmp_path / "n1", 1, (1,), "P1 ? W", "P1 C1 P2")
    status, text = redraft("repair", path, "--yes")
    assert (status, "transaction 2 was in doubt, and is aborted" in text) == (0, True), text
    assert values_after_a_write(path) == [b"1w.", b"1."]


def test_a_log_dump_shows_a_transactions_writes_once(tmp_path):
    path = stopped_node(tmp_path / "n1", 1, (1,), "P7 C7 P8 A8", "P7 C7")
    _, text = redraft("log", "dump", path, "--group", 1)
    assert (text.count("APPEND"), '"REDRAFT" "PREPARE" "8" "1" "2"\n' in text) == (1, True)
    _, text = redraft("log", "dump", path, "--group", 2, "--json")
    assert json.loads(text.splitlines()[-1])["commands"][0]["transaction"] == {"id": "7", "shards": [1, 2]}
