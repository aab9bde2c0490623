"""Fencing rejects cloned directories, non-members, outdated versions and peers without the secret."""

from __future__ import annotations

import msgspec
import pytest

from redraft.assembly.commands import TABLE
from redraft.error_codes import FENCED
from redraft.errors import OldCopyError
from redraft.features.monitoring.members import member_statuses
from redraft.ids import Index, NodeId, Term
from redraft.node.base.credentials import Cluster
from redraft.node.peers.dialer import FencedError, OutboundHandshake
from redraft.node.transport.framing import framed
from redraft.node.transport.handshake import NONCE_BYTES, REFUSED, HandshakeError, Introduction
from redraft.node.transport.outbox import Frame, decode_frame, encode_frame
from redraft.raft.messages import ConfState, Heartbeat, SnapshotMeta
from support.fleet import Fleet, deaf
from support.handshake import ask, beat_of, greet, speak
from support.processes import ReplyError
from support.world import Client, World

TICK_MS = 50
TWO, THREE = NodeId(2), NodeId(3)


@pytest.fixture
def fleet() -> Fleet:
    """A bootstrapped three-node cluster whose first node leads both groups."""
    fleet = Fleet()
    fleet.elect()
    fleet.pass_time(1000)
    return fleet


def node(number: int, run_id: str, incarnation: str = "same", **settings: object) -> World:
    """A process whose directory identifies it as the given node."""
    # otherwise it would bootstrap its own cluster
    members = SnapshotMeta(conf=ConfState(voters=(NodeId(1), TWO, THREE)))
    world = World(node_id=number, start=members, **settings)
    world.node.network.fencing.introduction = Introduction(run_id)
    world.node.network.members.incarnation = incarnation
    world.node.network.members.own_address = f"10.0.0.{number}:7000"
    return world


def pass_ticks(world: World, milliseconds: int, *speaking: Client, run_ids: dict[NodeId, str] | None = None) -> None:
    """Advance time while the given peers answer pings and report their connections."""
    for ticks in range(milliseconds // TICK_MS):
        world.clock.ns += TICK_MS * 1_000_000
        world.node.raft_tick()
        world.settle()
        if ticks % 4 == 3:
            for client in speaking:
                if not client.closed:
                    speak(client, run_ids)


def answer_of(client: Client) -> str:
    """Return the single reply, if there is one."""
    replies = client.replies()
    assert len(replies) <= 1
    return str(replies[0]) if replies else ""


# Two copies of one directory.


def test_a_clone_is_told_to_stop_and_the_original_stays_connected(fleet: Fleet) -> None:
    here = fleet[1]
    first = greet(node(2, "first"), here)
    assert answer_of(first) == "b'OK'"
    second = greet(node(2, "second"), here)
    assert answer_of(second) == "", "it waits: the first may be gone without a word"
    pass_ticks(here, 2000, first)
    reported = answer_of(second)
    assert reported.startswith(f"{FENCED}node 2 is already running at 10.0.0.2:7000; only one copy of a data directory")
    assert not first.closed
    assert here.node.network.inbound.link_of(TWO).run_id == "first"


def test_a_rejected_node_stops_only_if_the_peer_has_authenticated(fleet: Fleet) -> None:
    call = OutboundHandshake(node(2, "second").node.network.dialer, NodeId(1), b"FRAMES", b"n" * NONCE_BYTES)
    with pytest.raises(HandshakeError):
        call.on_refused(f"{FENCED}says who it likes")
    call.on_answered(ask(fleet[1].connect(), call.hello_command()))
    with pytest.raises(FencedError, match="node 1 says: it runs already"):
        call.on_refused(f"{FENCED}it runs already")


def test_a_silent_process_is_replaced_by_a_later_boot_and_rejected_on_return(fleet: Fleet) -> None:
    """The host lost power and left its connections open, or a clone started while it was suspended."""
    here = fleet[1]
    silent = greet(node(2, "first"), here)
    second = greet(node(2, "second"), here)
    pass_ticks(here, 2100)
    assert answer_of(second) == "b'OK'"
    assert silent.closed
    back = greet(node(2, "first"), here)
    pass_ticks(here, 2100, second)
    assert answer_of(back).startswith(FENCED)
    assert not second.closed


def test_a_restarted_node_is_admitted_immediately(fleet: Fleet) -> None:
    here = fleet[1]
    first = greet(node(2, "first"), here)
    first.hang_up()
    assert answer_of(greet(node(2, "second"), here)) == "b'OK'"


@pytest.mark.slow
def test_a_waiting_process_is_admitted_once_the_old_one_disconnects(fleet: Fleet) -> None:
    here = fleet[1]
    first = greet(node(2, "first"), here)
    answer_of(first)
    second = greet(node(2, "second"), here)
    pass_ticks(here, 800, first)
    first.hang_up()
    here.settle()
    assert answer_of(second) == "b'OK'"
    here.node.check()


def test_a_process_that_stops_waiting_leaks_no_state(fleet: Fleet) -> None:
    here = fleet[1]
    first = greet(node(2, "first"), here)
    greet(node(2, "second"), here).hang_up()
    pass_ticks(here, 3000, first)
    assert here.node.network.inbound.link_of(TWO).run_id == "first"


def test_frames_received_during_a_local_pause_prove_liveness(fleet: Fleet) -> None:
    """A local pause is not peer silence: silence is counted in ticks, and input is read between them."""
    here = fleet[1]
    first = greet(node(2, "first"), here)
    second = greet(node(2, "second"), here)
    pass_ticks(here, 500, first)
    here.clock.ns += 60_000_000_000
    pass_ticks(here, 100)
    pass_ticks(here, 2000, first)
    assert answer_of(second).startswith(FENCED)


def test_long_delayed_frames_do_not_prove_liveness(fleet: Fleet) -> None:
    """After a node restarts, frames and old pongs from its previous process still arrive."""
    here = fleet[1]
    first = greet(node(2, "first"), here)
    pass_ticks(here, 1000, first)
    old = beat_of(here, 2)
    second = greet(node(2, "second"), here)
    for _ in range(50):
        pass_ticks(here, 50)
        speak(first, {}, pong=old)
    assert answer_of(second) == "b'OK'"


def test_a_peer_with_slow_pongs_is_not_replaced(fleet: Fleet) -> None:
    here = fleet[1]
    first = greet(node(2, "first"), here)
    beats: list[int] = []
    for ticks in range(150):
        if ticks == 60:
            second = greet(node(2, "second"), here)
        pass_ticks(here, TICK_MS)
        beats.append(beat_of(here, 2))
        if ticks >= 50 and not first.closed:
            speak(first, {}, pong=beats[-50])
    assert answer_of(second).startswith(FENCED)
    assert not first.closed


def test_a_pong_for_an_earlier_process_is_ignored(fleet: Fleet) -> None:
    here = fleet[1]
    first = greet(node(2, "first"), here)
    second = greet(node(2, "second"), here)
    for _ in range(42):
        pass_ticks(here, 50)
        if not first.closed:
            speak(first, pong=here.node.network.fencing._first_ping + 10_000)
            speak(first, pong=17)
    assert answer_of(second) == "b'OK'"


def test_a_replaced_link_delivers_nothing_more(fleet: Fleet) -> None:
    here = fleet[1]
    first = greet(node(2, "first"), here)
    old = here.node.network.inbound.link_of(TWO)
    first.hang_up()
    greet(node(2, "second"), here)
    old.receive(framed(encode_frame(Frame(ping=99))))
    assert here.node.network.inbound.link_of(TWO).ping == 0


def test_the_same_process_can_reconnect_immediately(fleet: Fleet) -> None:
    here, there = fleet[1], node(2, "first")
    first = greet(there, here)
    assert answer_of(greet(there, here)) == "b'OK'"
    assert first.closed


def test_a_clone_cannot_send_a_snapshot(fleet: Fleet) -> None:
    here = fleet[1]
    here.node.network.fencing.receive_snapshot = lambda session, peer: pytest.fail("it was let in")
    speak(greet(node(2, "first"), here))
    reported = answer_of(greet(node(2, "second"), here, b"SNAPSHOT"))
    assert reported == f"{REFUSED}duplicate node 2: another process with id 2 is connected to this node"


def test_an_outbound_link_to_a_clone_of_the_connected_peer_is_not_used(fleet: Fleet) -> None:
    here = fleet[1]
    here.node.network.fencing.introduction = Introduction("one")
    speak(greet(node(2, "first"), here))
    with pytest.raises(HandshakeError, match="duplicate node 2"):
        greet(here, node(2, "second"))
    greet(here, node(2, "first"))


# Clones connected to different nodes.


@pytest.fixture
def third(fleet: Fleet) -> Client:
    """The link of the third node to the first."""
    link = greet(node(3, "third"), fleet[1])
    assert answer_of(link) == "b'OK'"
    return link


@pytest.mark.slow
def test_a_clone_is_rejected_even_by_a_node_not_connected_to_the_original(fleet: Fleet, third: Client) -> None:
    here = fleet[1]
    speak(third, {TWO: "first"})
    second = greet(node(2, "second"), here)
    pass_ticks(here, 2400, third, run_ids={TWO: "first"})
    assert answer_of(second) == "", "what the third says may be of before"
    pass_ticks(here, 1000, third, run_ids={TWO: "first"})
    assert answer_of(second).startswith(f"{FENCED}node 2 is already running")


def test_a_process_that_no_peer_reports_any_more_is_replaced_immediately(fleet: Fleet, third: Client) -> None:
    speak(third, {TWO: "first"})
    second = greet(node(2, "second"), fleet[1])
    assert answer_of(second) == ""
    speak(third, {})
    assert answer_of(second) == "b'OK'"
    third.hang_up()
    fleet[1].settle()
    assert THREE not in fleet[1].node.network.fencing._reports


def test_reports_from_a_silent_peer_are_ignored(fleet: Fleet, third: Client) -> None:
    """The third node may be suspended, and the original may have exited since."""
    speak(third, {TWO: "first"})
    second = greet(node(2, "second"), fleet[1])
    pass_ticks(fleet[1], 2100)
    assert answer_of(second) == "b'OK'"


def test_reports_from_a_disconnected_peer_are_ignored(fleet: Fleet, third: Client) -> None:
    speak(third, {TWO: "first"})
    second = greet(node(2, "second"), fleet[1])
    third.hang_up()
    fleet[1].settle()
    assert answer_of(second) == "b'OK'"


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("here", "there", "stays"), [("a", "b", True), ("b", "a", False)])
def test_both_peers_break_a_tie_between_two_clones_the_same_way(
    fleet: Fleet, third: Client, here: str, there: str, *, stays: bool
) -> None:
    link = greet(node(2, here), fleet[1])
    assert answer_of(link) == "b'OK'"
    for _ in range(80):
        pass_ticks(fleet[1], 50)
        speak(third, {TWO: there})
        if not link.closed:
            speak(link)
    assert link.closed is not stays
    other = greet(node(2, there), fleet[1])
    for _ in range(80):
        pass_ticks(fleet[1], 50)
        speak(third, {TWO: there})
        if not link.closed:
            speak(link)
    assert answer_of(other).startswith(FENCED) is stays


def test_the_clone_with_more_connected_peers_wins(fleet: Fleet, third: Client) -> None:
    here = fleet[1]
    first = greet(node(2, "a"), here)
    answer_of(first)
    here.node.network.members.is_unknown_peer = lambda peer: False  # type: ignore[method-assign]
    fourth = greet(node(4, "fourth", "of 4"), here)
    assert answer_of(fourth) == "b'OK'"
    second = greet(node(2, "b"), here)
    for _ in range(60):
        pass_ticks(here, 50)
        for client in (third, fourth):
            speak(client, {TWO: "b"})
        if not first.closed:
            speak(first)
    assert answer_of(second) == "b'OK'"
    assert first.closed


def test_a_node_reports_changes_in_its_connected_peers(fleet: Fleet) -> None:
    def announced() -> dict[NodeId, str] | None:
        frames = [decode_frame(data) for to, data in fleet[1].frames if to == THREE]
        fleet[1].frames.clear()
        return frames[-1].run_ids if frames else None

    fleet[1].tick()
    fleet[1].frames.clear()
    first = greet(node(2, "first"), fleet[1])
    assert announced() == {TWO: "first"}
    first.hang_up()
    fleet[1].settle()
    assert announced() == {}


def test_idle_links_carry_pings(fleet: Fleet) -> None:
    """Two followers exchange no Raft messages, but still see each other as live."""
    announced = []
    for _ in range(20):
        fleet.pass_time(50)
        fleet[2].node.raft_tick()
        announced += [to for to, _ in fleet[2].node.take_frames()]
    assert announced.count(NodeId(3)) >= 2


# Non-members.


def test_an_unknown_peer_is_rejected(fleet: Fleet) -> None:
    with_id = [answer_of(greet(node(number, "x", f"of {number}"), fleet[1])) for number in (4, 1000)]
    assert with_id == [f"{REFUSED}node {n} is not a known member" for n in (4, 1000)]
    assert not fleet[1].node.network.members.incarnations.keys() & {4, 1000}, "and what it says of itself is not kept"
    assert not fleet[1].node.network.members.announced_addresses


def test_a_single_node_contacted_by_a_later_member_stops_as_a_stale_copy() -> None:
    alone = World()
    kept = []
    alone.node.network.members.mark_outdated = lambda: kept.append(True)
    alone.node.config.raft.campaign()
    alone.settle()
    pass_ticks(alone, 1000)
    assert alone.node.config.metadata.last_node == 1
    with pytest.raises(OldCopyError, match="an old copy"):
        greet(node(2, "x", "came later"), alone)
    assert kept == [True]


def test_a_node_without_a_leader_accepts_unknown_peers() -> None:
    """All the members that it knows may have left while it was down."""
    fleet = Fleet()
    assert answer_of(greet(node(4, "x"), fleet[1])) == "b'OK'"


def test_a_node_that_lost_its_leader_accepts_unknown_peers(fleet: Fleet) -> None:
    """They may be the only members left, and a learner would never learn of the new leader."""
    assert answer_of(greet(node(4, "x"), fleet[3])).startswith(REFUSED)
    fleet.cut_between(1, 3)
    assert fleet[3].node.config.raft.leader_id == 1
    assert answer_of(greet(node(4, "x"), fleet[3])) == "b'OK'"


def test_a_lagging_node_accepts_an_unknown_leader() -> None:
    fleet = Fleet()
    behind = fleet[3].node
    behind.config.raft.step(Heartbeat(sender=NodeId(9), to=THREE, term=Term(7), commit=Index(0), round=1))
    behind.on_link_opened(NodeId(9))
    assert behind.config.raft.leader_id == 9
    assert not behind.network.members.is_unknown_peer(NodeId(9))
    assert behind.network.members.is_unknown_peer(NodeId(8))


def test_a_learner_accepts_an_unknown_leader_while_the_old_leader_is_still_up() -> None:
    """A learner never campaigns, so it would follow the old leader forever."""
    fleet = Fleet()
    fleet.add(NodeId(4))
    new = fleet[4].node
    new.config.raft.step(Heartbeat(sender=NodeId(1), to=NodeId(4), term=Term(1), commit=Index(0), round=1))
    assert new.network.members.is_unknown_peer(NodeId(9))
    with deaf(new.config.raft):
        fleet.pass_time(2000)
    assert (new.config.raft.leader_id, new.network.members.is_reachable(NodeId(1))) == (1, True)
    assert not new.network.members.is_unknown_peer(NodeId(9))


def test_a_provisionally_admitted_non_member_is_disconnected() -> None:
    fleet = Fleet()
    stranger = greet(node(4, "x"), fleet[1])
    assert answer_of(stranger) == "b'OK'"
    fleet.elect()
    fleet.pass_time(1500)
    assert stranger.closed


def test_a_removed_node_is_served_for_a_grace_period(fleet: Fleet) -> None:
    link = greet(node(3, "x"), fleet[1])
    assert answer_of(link) == "b'OK'"
    client = fleet[1].connect()
    client.ask("REDRAFT REMOVE 3")
    members = fleet[1].node.network.members
    while not members.is_removed(THREE):
        fleet.pass_time(50)
    fleet.pass_time(2000)
    assert THREE in members.peer_addresses()
    assert not link.closed
    fleet.pass_time(2000)
    assert link.closed
    assert THREE not in members.peer_addresses()


def test_a_cluster_id_mismatch_is_logged_once(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    for _ in range(3):
        words = peer_words(b"2")
        words[3] = b"another\n"
        assert "it belongs to another cluster" in str(ask(fleet[1].connect(), words))
    [line] = [line for line in caplog.messages if "considers this node a member" in line]
    assert "\n" not in line


def test_a_node_silent_for_two_seconds_is_logged_once_and_marked_unreachable(
    fleet: Fleet, caplog: pytest.LogCaptureFixture
) -> None:
    world = fleet[1]
    second = greet(node(2, "x"), world)
    assert answer_of(second) == "b'OK'"
    pass_ticks(world, 3000, second)
    assert not caplog.messages
    assert world.node.network.members.is_reachable(TWO)
    pass_ticks(world, 1500)
    assert world.node.network.members.is_reachable(TWO)
    pass_ticks(world, 3000)
    assert not world.node.network.members.is_reachable(TWO)
    assert [status.reachable for status in member_statuses(world.node)] == [True, False, True]
    speak(second)
    pass_ticks(world, 1000, second)
    assert world.node.network.members.is_reachable(TWO)
    assert caplog.messages == [
        "node 2 at 10.0.0.2:7000 has been silent for 2 s",
        "node 2 at 10.0.0.2:7000 is responding again",
    ]


def test_a_node_id_below_one_is_invalid(fleet: Fleet) -> None:
    assert "malformed handshake" in str(ask(fleet[1].connect(), peer_words(b"0")))


def peer_words(sender: bytes, *introduction: bytes) -> list[bytes]:
    return [b"REDRAFT", b"PEER", b"7", b"", sender, b"1", (b"n" * NONCE_BYTES).hex().encode(), *introduction]


# Versions.


def test_an_older_version_is_admitted_until_the_feature_level_rises(fleet: Fleet) -> None:
    reply = ask(fleet[1].connect(), peer_words(b"2"))
    assert isinstance(reply, ReplyError), "the cluster is at level 2"
    assert "its version is older than the cluster's" in str(reply)
    young = Fleet()
    assert len(ask(young[1].connect(), peer_words(b"2"))) == 3


def test_a_dialer_falls_back_to_the_old_handshake() -> None:
    fleet, caller = Fleet(), node(2, "first")
    caller.node.config.versions[:] = caller.node.config.versions[:1]
    caller.node.config.metadata = caller.node.config.versions[0]
    call = OutboundHandshake(caller.node.network.dialer, NodeId(1), b"FRAMES", b"n" * NONCE_BYTES)
    assert len(call.hello_command()) == 8
    words = call.on_refused("ERR wrong number of arguments for 'redraft|peer' command")
    assert len(words) == 7
    assert len(call.on_answered(ask(fleet[1].connect(), words))) == 6
    with pytest.raises(HandshakeError):
        call.on_refused("ERR wrong number of arguments for 'redraft|peer' command")


def test_unknown_handshake_fields_are_ignored(fleet: Fleet) -> None:
    longer = msgspec.msgpack.encode(["life", 20, "of a newer version", 7])
    assert len(ask(fleet[1].connect(), peer_words(b"2", longer))) == 4
    for garbage in (b"", b"\xff", b"\xc0", b"\x91\x01"):
        assert "malformed handshake" in str(ask(fleet[1].connect(), peer_words(b"2", garbage)))


# Authentication.


def pair(one: dict[str, bytes], other: dict[str, bytes]) -> tuple[World, World]:
    """Two nodes of one cluster, with these settings."""
    worlds = node(1, "one", "of one", **one), node(2, "two", "of two", **other)
    for world in worlds:
        settings = world.settings
        world.node.cluster = Cluster("a cluster", settings.cluster_secret, settings.requirepass)
        world.node.network.members.is_unknown_peer = lambda peer: False
    return worlds


def is_let_in(caller: World, answerer: World) -> bool:
    try:
        return answer_of(greet(caller, answerer)) == "b'OK'"
    except HandshakeError:
        return False


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        ({"requirepass": b"p"}, {"requirepass": b"p"}, True),
        ({"requirepass": b"p"}, {"requirepass": b"q"}, False),
        ({"requirepass": b"p"}, {}, False),
        ({"cluster_secret": b"s", "requirepass": b"p"}, {"cluster_secret": b"s"}, True),
        ({"cluster_secret": b"s"}, {"requirepass": b"s"}, False),
        ({}, {}, True),
    ],
)
def test_without_a_secret_the_password_is_the_secret(
    one: dict[str, bytes], other: dict[str, bytes], *, same: bool
) -> None:
    first, second = pair(one, other)
    assert is_let_in(first, second) is is_let_in(second, first) is same


def test_a_peer_without_a_valid_proof_is_rejected(fleet: Fleet) -> None:
    """Such a peer can simply ignore the proof that it receives."""
    client = fleet[1].connect()
    words = OutboundHandshake(node(2, "x").node.network.dialer, NodeId(1), b"FRAMES", b"n" * NONCE_BYTES)
    made_up = words.on_answered(ask(client, words.hello_command()))
    made_up[3] = b"0" * 64
    assert "wrong cluster secret" in str(ask(client, made_up))
    assert client.session.link is None


@pytest.mark.parametrize("more", [{}, {"cluster_secret": b"p"}])
def test_a_changed_secret_applies_to_new_links(more: dict[str, bytes]) -> None:
    """Without `cluster-secret`, the password is the secret."""
    first, second = pair({"requirepass": b"p", **more}, {"requirepass": b"p", **more})
    change = f"CONFIG SET {'cluster-secret' if more else 'requirepass'} q"
    link = greet(first, second)
    admin = second.connect()
    admin("AUTH p")
    assert admin(change) == b"OK"
    assert not link.closed, "what is linked stays linked"
    assert not is_let_in(first, second)
    client = first.connect()
    client("AUTH p")
    client(change)
    assert is_let_in(first, second)


def test_an_unauthenticated_peer_can_only_send_a_handshake() -> None:
    """The only commands that run without AUTH."""
    every = [each for command in TABLE for each in (command, *(command.subcommands or {}).values())]
    open_to_all = sorted(command.name for command in every if "no_auth" in command.flags)
    assert open_to_all == ["auth", "hello", "quit", "redraft|login", "redraft|peer", "redraft|proof", "reset"]
    client = World(requirepass=b"p").connect()
    for command in every:
        if command.name.startswith("redraft|") and "no_auth" not in command.flags and not command.internal:
            words = [*command.name.split("|"), *["1"] * 20][: abs(command.arity)]
            assert str(client(*words)).startswith("NOAUTH"), command.name
