"""An authenticated peer that sends garbage is disconnected without side effects."""

from __future__ import annotations

from random import Random

import msgspec
import pytest
from msgspec import structs

from redraft.ids import FIRST_SHARD_GROUP, GroupId, Index, NodeId, Term
from redraft.keyspace.ownership import Ownership
from redraft.keyspace.transactions import TransactionHeader
from redraft.node.transport.framing import FrameError, framed
from redraft.node.transport.messages import ClockReport
from redraft.node.transport.outbox import Answer, Frame, Outbox, Request, decode_frame, encode_frame
from redraft.node.transport.transaction_messages import (
    Done,
    Mode,
    Probe,
    Probed,
    Section,
    Submit,
    TransactionMessage,
    Vote,
)
from redraft.raft.messages import Heartbeat
from redraft.shard.entry import pack
from redraft.slots import key_slot
from support.fleet import Fleet
from support.links import frame_link
from support.shards import know_each_other


def real_frames(fleet: Fleet) -> list[bytes]:
    """The frames that the leader sends to node 2 while clients write."""
    found = []
    client = fleet[2].connect()
    for number in range(5):
        client.ask(f"SET k{number} v", "GET k0")
        for _ in range(6):
            fleet.tick_all()
            found += [data for sender, to, data in fleet.frames if (sender, to) == (1, 2)]
    assert len(found) > 5
    return found


@pytest.mark.slow
def test_the_fuzz_corpus_consists_of_valid_frames(fleet: Fleet) -> None:
    link = frame_link(fleet[2].node, NodeId(1))
    link.receive(b"".join(framed(msgspec.msgpack.encode(decode_frame(data))) for data in real_frames(fleet)))
    fleet.settle()
    assert fleet[2].connect()("PING") == b"PONG"


@pytest.mark.parametrize("seed", range(200))
def test_malformed_frames_are_rejected(seed: int) -> None:
    random_ = Random(seed)
    data = random_.randbytes(random_.randint(1, 200))
    try:
        frame = decode_frame(data)
    except FrameError:
        return
    assert not frame.raft


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize("seed", range(8))
def test_a_frame_with_changed_or_missing_bytes_is_refused_or_is_another_frame(fleet: Fleet, seed: int) -> None:
    """Decoding raises no other error, and its result can be encoded again."""
    random_ = Random(seed)
    refused = 0
    for data in real_frames(fleet):
        for _ in range(20):
            changed = bytearray(data)
            for _ in range(random_.randint(1, 3)):
                changed[random_.randrange(len(changed))] = random_.randrange(256)
            if random_.random() < 0.3:
                del changed[random_.randrange(len(changed)) :]
            try:
                frame = decode_frame(changed)
            except FrameError:
                refused += 1
            else:
                assert decode_frame(msgspec.msgpack.encode(frame)) == frame
    assert refused > 40


@pytest.mark.parametrize(
    "data",
    [
        b"\xff\xff\xff\xff",
        framed(b"garbage"),
        framed(msgspec.msgpack.encode([[[7, None]]])),
        framed(b"\xc0"),
        framed(b"\x91\x91\x92\x01\x91\xa1\xff"),
        framed(b"\x98" + b"\x90" * 7 + b"\x91" * 100_000 + b"\x90"),
    ],
    ids=["a frame of 4 GB", "no msgpack", "a message that is none", "nothing", "no text", "very deep"],
)
def test_a_link_that_carries_garbage_is_closed(fleet: Fleet, data: bytes) -> None:
    link = frame_link(fleet[2].node, NodeId(1))
    with pytest.raises(FrameError):
        link.receive(data)
    assert fleet[2].connect()("PING") == b"PONG"


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize(
    "commands",
    [
        b"*1\r\n$4\r\nPI", b"*1\r\n:4\r\n", b"*0\r\n", b"*1\r\n$4\r\nPING\r\n*1\r\n",
        b"*2\r\n$3\r\nGET\r\n*1\r\n$1\r\nk\r\n", b"\xff" * 70_000,
    ],
    ids=["half a command", "a number", "an empty command", "one and a half", "an array in a command", "a long line"],
)  # fmt: skip
def test_a_request_without_valid_commands_closes_the_link(fleet: Fleet, commands: bytes) -> None:
    """Nothing of it is executed, whatever it begins with."""
    link = frame_link(fleet[1].node, NodeId(2))
    applied = fleet[1].node.shards[0].shard.applied.index
    with pytest.raises(FrameError, match="empty or not valid RESP"):
        link.receive(framed(msgspec.msgpack.encode(Frame(requests=[Request(1, 1, 0, 2, commands)]))))
    fleet.settle()
    assert fleet[1].node.shards[0].shard.applied.index == applied
    assert fleet[1].connect()("PING") == b"PONG"


def test_a_request_for_an_unknown_shard_is_rejected_without_closing_the_link(fleet: Fleet) -> None:
    leader, unknown = fleet[1].node, GroupId(7)
    commands = pack((b"SET", b"k", b"v"))
    asked = Frame(
        requests=[Request(9, 1, 0, 2, commands, group=unknown)], read_index_requests=[5], read_index_groups=[unknown]
    )
    link = frame_link(leader, NodeId(2))
    link.receive(framed(encode_frame(asked)))
    link.receive(framed(encode_frame(Frame(raft=[(unknown, Heartbeat(NodeId(2), NodeId(1), Term(9), Index(0), 1))]))))
    reported = [decode_frame(data) for peer, data in leader.take_frames() if peer == 2]
    assert [(answer.number, answer.refused) for frame in reported for answer in frame.answers] == [(1, True)]
    assert [(answer.number, answer.refused) for frame in reported for answer in frame.read_indexes] == [(5, True)]
    fleet.settle()
    assert fleet[1].connect()("GET k") is None


def test_frames_carry_the_metadata_version_of_their_sender(fleet: Fleet) -> None:
    know_each_other(fleet)
    versions = {decode_frame(data).table_version for data in real_frames(fleet)}
    assert versions == {fleet[1].node.config.metadata.version} != {0}


@pytest.mark.slow
@pytest.mark.parametrize("is_later", [False, True])
def test_a_message_for_a_shard_in_newer_metadata_logs_no_warning(
    fleet: Fleet, caplog: pytest.LogCaptureFixture, is_later: bool
) -> None:
    node, heartbeat = fleet[1].node, Heartbeat(NodeId(2), NodeId(1), Term(9), Index(0), 1)
    frame = Frame(raft=[(7, heartbeat)], table_version=node.config.metadata.version + is_later)
    node.peer_input.receive_frame(NodeId(2), frame)
    assert ("unknown shard 7" in caplog.text) != is_later


def test_requests_from_an_older_version_target_the_first_shard(fleet: Fleet) -> None:
    leader = fleet[1].node
    frame_link(leader, NodeId(2)).receive(framed(encode_frame(Frame(read_index_requests=[5]))))
    reported = [decode_frame(data) for peer, data in leader.take_frames() if peer == 2]
    assert [(answer.number, answer.refused) for frame in reported for answer in frame.read_indexes] == [(5, False)]


def test_a_stale_epoch_request_for_migrated_slots_is_rejected_and_keeps_the_link(fleet: Fleet) -> None:
    leader = fleet[1].node
    leader.shards[0].shard.keyspace.ownership = Ownership(((0, key_slot(b"k") - 1),), epoch=3)
    table = leader.config.metadata
    shards = {group: structs.replace(record, epoch=3) for group, record in table.shards.items()}
    leader.config.add_version(structs.replace(table, version=table.version + 1, shards=shards))
    leader.slot_map.refresh()
    link = frame_link(leader, NodeId(2))
    commands = pack((b"SET", b"k", b"v"))
    for session, epoch in enumerate((2, 3, 0), 1):
        asked = Request(session, epoch, 0, 2, commands, epoch=epoch)
        frame = Frame(
            requests=[asked],
            read_index_requests=[epoch],
            read_index_groups=[FIRST_SHARD_GROUP],
            read_index_epochs=[epoch],
        )
        link.receive(framed(encode_frame(frame)))
    fleet[1].settle()
    reported = [decode_frame(data) for peer, data in [*fleet[1].frames, *leader.take_frames()] if peer == 2]
    refused = {answer.number: answer.refused for frame in reported for answer in frame.read_indexes}
    assert refused == {2: True, 3: False, 0: False}
    assert [answer.number for frame in reported for answer in frame.answers if answer.refused] == [2, 0]


def test_a_message_with_a_different_sender_id_is_rejected(fleet: Fleet) -> None:
    """A peer authenticated as node 3 may send only as node 3."""
    data = next(data for data in real_frames(fleet) if decode_frame(data).raft)
    with pytest.raises(FrameError, match="wrong sender or recipient"):
        fleet[2].node.peer_input.receive_frame(NodeId(3), decode_frame(data))


def test_a_frame_exceeds_its_size_limit_only_for_a_single_large_item(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("redraft.node.transport.outbox.FULL_BYTES", 100)
    peers = Outbox()
    peers.open(NodeId(2))
    for number, size in enumerate((40, 60, 1, 500, 1, 99)):
        peers.send_answer(NodeId(2), Answer(number, 1, b"x" * size))
    peers.send_request(NodeId(2), Request(9, 1, 0, 2, b"x"))
    frames = [decode_frame(data) for _, data in peers.take_frames(lambda: ClockReport(0, 0))]
    assert [[answer.session for answer in frame.answers] for frame in frames] == [[0, 1], [2], [3], [4, 5], []]
    assert [request.session for request in frames[-1].requests] == [9]
    peers.send_answer(NodeId(2), Answer(1, 1, b"x" * 99))
    peers.send_answer(NodeId(2), Answer(2, 1, b"x" * 99))
    peers.close(NodeId(2))
    assert peers.take_frames(lambda: ClockReport(0, 0)) == []


@pytest.mark.parametrize("wrong", [-(1 << 60), 1 << 60])
def test_a_clock_message_with_an_invalid_time_is_rejected(wrong: int) -> None:
    good = Frame(clocks=ClockReport(1, 2, 3))
    assert decode_frame(encode_frame(good)) == good
    for place in range(3):
        shown = [1, 2, 3]
        shown[place] = wrong
        with pytest.raises(FrameError):
            decode_frame(encode_frame(Frame(clocks=ClockReport(*shown))))


def test_large_transaction_messages_are_split_over_frames(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.node.transport.outbox.FULL_BYTES", 1000)
    group, data, peers = FIRST_SHARD_GROUP, b"x" * 600, Outbox()
    header = TransactionHeader(1, NodeId(1), {}, 0)
    messages: list[TransactionMessage] = [
        Submit(group, 1, Mode.COMMIT, header, 0, [Section(0, 2, [[b"SET", b"k", data]])], False),
        Done(group, 1, [data], Index(1)),
        Vote(group, 1, True, preview=[data]),
        Probe(group, 1, 0, 0, [(0, [b"SET", b"k", data])]),
        Probed(group, 1, [(["list", data], False)]),
        Probed(group, 1, [], records={(0, b"k"): data}),
    ]
    peers.open(NodeId(2))
    for message in messages:
        peers.send_transaction(NodeId(2), message)
    frames = [decode_frame(frame) for _, frame in peers.take_frames(lambda: ClockReport(0, 0))]
    assert [frame.transactions for frame in frames] == [[message] for message in messages]
