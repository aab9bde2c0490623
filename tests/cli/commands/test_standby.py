"""`redraft standby` and the reports behind it, against in-process clusters in virtual time."""

from __future__ import annotations

from functools import partial
from itertools import count
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from redraft.cli.backup.times import parse_time
from redraft.cli.common.client import RefusedError
from redraft.cli.standby import lost_writes, procedures
from redraft.cli.standby.remote import Remote
from redraft.errors import EXIT_REFUSED, EXIT_UNREACHABLE, UserError
from redraft.features.monitoring.metrics import scrape
from redraft.features.standby.follower import following, switchover
from redraft.features.standby.follower.following import Following
from redraft.features.standby.stream import merge
from redraft.keyspace.replication import Role
from redraft.node.base.coroutines import sleep
from redraft.resp.parser import unpack_calls
from support.command_line import redraft, redraft_json
from support.cross_shard import A, B
from support.regions import Regions

standby, standby_json = partial(redraft, "standby"), partial(redraft_json, "standby")
EAST, WEST = ("-a", "east:1"), ("-a", "west:1")


@pytest.fixture
def regions(request, monkeypatch):
    """East follows west."""
    layout = getattr(request, "param", "one node")
    regions = Regions(west=layout, east=layout, north="one node")

    def call(name, *words):
        if name not in regions.fleets:
            raise UserError(f"no node answers at {name}", exit_code=EXIT_UNREACHABLE)
        if isinstance(reply := regions.call(name, words), Exception):
            raise RefusedError(str(reply), exit_code=EXIT_REFUSED)
        return reply

    def connected(remote):
        name = remote.addresses.partition(":")[0]
        node = MagicMock(side_effect=partial(call, name), address=f"{name}:1", credentials=remote.credentials)
        node.__enter__.return_value = node
        return node

    def new_connection(remote):
        regions.logins.update(remote.addresses.split(","))
        node = connected(remote)
        node("PING")
        return node

    regions.logins = set()
    monkeypatch.setattr(Remote, "_connected", connected)
    monkeypatch.setattr(Remote, "new_connection", new_connection)
    clock = SimpleNamespace(
        sleep=lambda seconds: regions.pass_time(int(1000 * seconds)),
        monotonic=lambda: regions.nodes()[0].monotonic_ms() / 1000,
    )
    for module in (procedures, lost_writes):
        monkeypatch.setattr(module, "time", clock)
    regions.call("west", f"SADD {A} x y")
    assert standby_json("follow", regions.addresses("west"), *EAST)["caught-up"]
    assert regions.call("east", f"SCARD {A}") == 2
    return regions


def promote_after(regions, *writes):
    regions.is_cut = True
    regions.pass_time(300)
    regions.call("west", *writes)
    promoted = standby_json("promote", "--force", *EAST, "--source", "gone:1")
    assert "NOT fenced" in promoted["warning"]
    regions.is_cut = False
    return parse_time(promoted["complete-until"])


@pytest.mark.slow
@pytest.mark.parametrize("regions", ["remote"], indirect=True)
def test_every_node_reports_a_lag_that_grows_while_the_link_is_down(regions):
    source = standby_json("status", *WEST)
    assert [(each["kind"], each["state"]) for each in source["followers"]] == [("standby", "following")]
    assert standby_json("status", *EAST)["lag-seconds"] < 2
    regions.is_cut = True
    regions.pass_time(4000)
    for node in regions.nodes("east"):
        metrics = {each.metric.name: dict(each.samples) for each in scrape(node) if each}
        assert 4 <= metrics["redraft_standby_lag_seconds"][()] < 6
        assert metrics["redraft_standby_state"]["disconnected",] == metrics["redraft_standby_role"]["standby",] == 1
        assert metrics["redraft_ready"][()] == 1
    assert b"standby_error:west:1: unreachable" in regions.call("east", "INFO standby")
    assert standby("status", *EAST)[0] == 1
    regions.is_cut = False
    regions.pass_time(3000)
    assert standby("status", *EAST)[0] == 0


@pytest.mark.slow
@pytest.mark.parametrize("regions", ["one shard"], indirect=True)
def test_a_standby_leaves_a_node_that_is_cut_off_from_its_cluster(regions):
    assert standby_json("status", *EAST)["connected-to"] == "west:1"
    regions.fleets["west"].cut(1)
    regions.pass_time(1000)
    regions.catch_up("east", "west", seconds=30)


def test_a_repeated_switchover_does_not_switch_back(regions):
    assert [standby_json("switchover", *EAST)["switched"] for _ in range(2)] == [True, False]
    assert (regions.role("west"), regions.role("east")) == (Role.STANDBY, Role.PRIMARY)


@pytest.mark.slow
def test_an_abandoned_switchover_is_reported_and_can_be_repeated(regions, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Following, "_examine_fence", lambda self, fence: sleep(self._node, 100))
        status, output = standby("switchover", *EAST, "--timeout", 2)
    assert (status, regions.role("west")) == (1, Role.PRIMARY)
    assert "did not catch up" in output
    assert "did not catch up" in standby("status", *WEST)[1]
    assert standby_json("switchover", *EAST)["switched"]


@pytest.mark.slow
@pytest.mark.parametrize("words", [("follow", "west:1"), ("switchover",)])
def test_settings_that_differ_are_named_with_their_remedy_and_stop_nothing(regions, words):
    assert standby_json("follow", "west:1", *EAST)["differences"] == []
    regions.call("west", "CONFIG SET maxmemory 10mb maxmemory-policy allkeys-lru notify-keyspace-events Ex")
    regions.call("east", "CONFIG SET maxmemory 15mb")
    regions.call("west", "ACL SETUSER follows on")
    differences = standby_json(*words, *EAST)["differences"]
    assert [each["subject"] for each in differences] == ["maxmemory-policy", "maxmemory", "notify-keyspace-events"]
    assert differences[1]["command"] == "redraft config set maxmemory 10485760 -a east:1"


def test_following_warns_if_the_command_cannot_reach_the_source(regions):
    status, output = standby("follow", "west:1", *EAST, "--source", "gone:1")
    assert (status, output.count("not compared")) == (0, 1)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("addresses", "status", "logins"), [("gone:1", 4, set()), ("gone:1,west:1", 0, {"west:1"})])
def test_following_logs_in_only_where_the_standby_has_found_its_source(regions, addresses, status, logins):
    regions.logins.clear()
    assert standby("follow", addresses, "-a", "north:1")[0] == status
    assert regions.logins == logins


class AliasedFleets(dict):
    """Clusters by name, some of which also answer at a second host name."""

    def __init__(self, fleets, aliases):
        super().__init__(fleets)
        self._aliases = aliases

    def __missing__(self, host):
        return self[self._aliases[host]]

    def __contains__(self, host):
        return super().__contains__(self._aliases.get(host, host))

    def get(self, host):
        return super().get(self._aliases.get(host, host))


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "0.0.0.0"])
def test_following_logs_in_at_a_local_address_only_if_it_means_the_same_machine(regions, host):
    regions.fleets = AliasedFleets(regions.fleets, {host: "west", "127.0.0.2": "east"})
    regions.logins.clear()
    (skipped,) = standby_json("follow", f"{host}:1", *EAST)["differences"]
    assert ("--source" in skipped["description"], regions.logins) == (True, set())
    assert standby_json("follow", f"{host}:1", *EAST, "--source", f"{host}:1")["differences"] == []
    assert standby_json("follow", f"{host}:1", "-a", "127.0.0.2:1")["differences"] == []


def test_rejoining_compares_only_at_the_address_that_the_standby_has_reached(regions):
    promote_after(regions, "SET lost write")
    regions.logins.clear()
    assert standby_json("rejoin", "east:1,gone:1", *WEST, "--discard")["differences"] == []
    assert regions.logins == {"east:1"}


def test_mistakes_change_no_role(regions):
    regions.call("north", "SET own data")
    for words, status, text in [
        (("promote", *EAST), 2, "needs --force"),
        (("follow", "redis://:secret@west:1", *EAST), 2, "masterauth"),
        (("follow", "west:1,rediss://west:2", *EAST), 2, "same scheme"),
        (("follow", "west:1", "-a", "north:1"), 4, "not swapped; then use --discard"),
        (("follow", "east:1", *WEST), 4, "is a standby of this one"),
        (("switchover", *EAST, "--source", "gone:1"), 3, "needs the source"),
        (("switchover", *EAST, "--source", "north:1"), 4, "not this cluster's source"),
        (("switchover", *EAST, "--standby", "gone:1"), 4, "--standby"),
        (("rejoin", "east:1", *WEST, "--discard"), 4, "nothing was changed"),
        (("rejoin", "north:1", *WEST, "--discard"), 4, "nothing was changed"),
    ]:
        found, output = standby(*words)
        assert (found, text in output, "secret" in output) == (status, True, False), output
    assert [*map(regions.role, regions.fleets)] == [Role.PRIMARY, Role.STANDBY, Role.PRIMARY]


def test_a_promotion_fences_and_drains_a_source_that_answers(regions):
    regions.call("west", "SET last write")
    assert standby_json("promote", "--force", *EAST)["drained"]
    assert (regions.role("west"), regions.call("east", "GET last")) == (Role.FENCED, b"write")
    assert standby("status", *WEST)[0] == 1
    assert standby_json("rejoin", "east:1", *WEST)["lost"]["writes"] == 0


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("regions", ["one shard"], indirect=True)
@pytest.mark.parametrize("silent", [1, 2])
def test_a_promotion_drains_a_source_with_a_silent_node(regions, silent):
    regions.silence("west", silent)
    regions.until(lambda: regions.call("west", "SET last write") == b"OK")
    assert standby_json("promote", "--force", *EAST)["drained"]
    assert regions.call("east", "GET last") == b"write"


def slow_down_backlog(regions, monkeypatch, writes, stops_after=None):
    """Make some writes, which the standby applies one per second once its source is fenced."""
    write, applied = Following._write, []

    async def write_slowly(self, effects=b"", **changes):
        while effects and (regions.role("west") is Role.PRIMARY or len(applied) == stops_after):
            await sleep(self._node, 100)
        if effects:
            await sleep(self._node, 1000)
            applied.append(effects)
        await write(self, effects, **changes)

    monkeypatch.setattr(Following, "_write", write_slowly)
    monkeypatch.setattr(merge, "BATCH_BYTES", 1)
    monkeypatch.setattr(following, "COMMIT_BYTES", 1)
    monkeypatch.setattr(switchover, "MAX_LAG_MS", 120_000)
    for _ in range(writes):
        regions.call("west", "INCR n")


@pytest.mark.slow
@pytest.mark.parametrize(("stops_after", "applied"), [(None, b"12"), (3, b"3")])
def test_a_promotion_drains_for_as_long_as_the_standby_advances(regions, monkeypatch, stops_after, applied):
    slow_down_backlog(regions, monkeypatch, 12, stops_after)
    assert standby_json("promote", "--force", *EAST)["drained"] == (stops_after is None)
    assert regions.call("east", "GET n") == applied


@pytest.mark.slow
@pytest.mark.parametrize(("stops_after", "status", "primary"), [(None, 0, "east"), (3, 1, "west")])
def test_a_switchover_drains_for_as_long_as_the_standby_advances(regions, monkeypatch, stops_after, status, primary):
    monkeypatch.setattr(procedures, "OUTCOME_SECONDS", 1)
    slow_down_backlog(regions, monkeypatch, 8, stops_after)
    assert standby("switchover", *EAST, "--timeout", 2)[0] == status
    assert regions.call(primary, "INCR n") == 9


def test_a_promotion_survives_passing_errors_at_both_clusters(regions, monkeypatch):
    describe, calls = Remote.describe, count()

    def describe_unreliably(self):
        if next(calls) in (1, 4):  # the source's first, and the drain's first
            raise RefusedError("CLUSTERDOWN no leader", exit_code=EXIT_REFUSED)
        return describe(self)

    monkeypatch.setattr(Remote, "describe", describe_unreliably)
    assert standby_json("promote", "--force", *EAST)["drained"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("options", [("--no-fence",), ("--source", "north:1")])
def test_a_promotion_fences_nothing_else(regions, options):
    assert not standby_json("promote", "--force", *EAST, *options)["source-fenced"]
    assert {*map(regions.role, regions.fleets)} == {Role.PRIMARY}


@pytest.mark.slow
def test_a_rejoin_saves_replayable_writes_and_discards_them_only_on_request(regions, tmp_path):
    until_ms = promote_after(regions, "REDRAFT ONCE name INCR n", f"SUNIONSTORE {B} {A}", "SELECT 2", "RPUSH l a")
    regions.pass_time(3000)
    rejoin = "rejoin", "east:1", *WEST, "--save", (file := tmp_path / "lost")
    lost = standby_json(*rejoin)["lost"]
    assert (lost["writes"], sorted(lost["keys"])) == (3, sorted(["n", B, "l"]))
    assert until_ms <= parse_time(lost["from"]) <= parse_time(lost["to"]) < until_ms + 3000
    assert (regions.role("west"), regions.call("west", "GET n")) == (Role.FENCED, b"1")
    for _ in range(2):
        assert standby_json(*rejoin, "--discard")["role"] == "standby"
    assert regions.call("west", "GET n") is None
    east = partial(regions.call, "east")
    east(*map(tuple, unpack_calls(file.read_bytes())))
    assert (east("GET n"), east(f"SCARD {B}"), east("SELECT 2", "LLEN l")) == (b"1", 2, 1)


@pytest.mark.slow
def test_a_rejoin_that_cannot_save_discards_nothing(regions, tmp_path):
    promote_after(regions, "SET lost write")
    rejoin = "rejoin", "east:1", *WEST, "--discard"
    assert standby(*rejoin, "--save", tmp_path / "missing" / "lost")[0] == 1
    for shard in range(1, 5):
        regions.nodes("west")[0].standby.source.effects.save(shard)
    regions.call("west", "CONFIG SET log-retain-bytes 0 flush-log-bytes 1")
    regions.pass_time(21_000)
    regions.nodes("west")[0].standby.source.effects.trim()
    status, output = standby(*rejoin, "--save", tmp_path / "lost")
    assert (status, regions.role("west"), [*tmp_path.iterdir()]) == (1, Role.FENCED, [])
    assert "no longer all retained" in output
    assert standby_json(*rejoin)["lost"] is None
    assert regions.role("west") is Role.STANDBY


@pytest.mark.slow
def test_following_deletes_users_only_on_request_and_explains_a_lost_login(regions, monkeypatch):
    def refuse(self):
        raise RefusedError("WRONGPASS invalid", exit_code=EXIT_REFUSED)

    regions.call("north", "ACL SETUSER own on")
    status, output = standby("follow", "west:1", "-a", "north:1")
    assert (status, "(own)" in output, regions.role("north")) == (4, True, Role.PRIMARY)
    monkeypatch.setattr(Remote, "report", refuse)
    assert "keeps following" in standby("follow", "west:1", "-a", "north:1", "--discard")[1]
    regions.until(lambda: regions.call("north", "ACL USERS") == [b"default"])


def test_a_switchover_says_that_the_source_is_fenced(regions):
    regions.call("west", "REDRAFT STANDBY FENCE")
    assert "the source is fenced" in standby("switchover", *EAST)[1]


@pytest.mark.slow
def test_the_source_reports_a_full_standby(regions):
    for limit, state in ((1, "stopped"), (0, "following")):
        regions.call("east", f"CONFIG SET maxmemory {limit}")
        regions.call("west", "SET k v")
        regions.pass_time(3000)
        assert [each["state"] for each in standby_json("status", *WEST)["followers"]] == [state]
        assert ("lacks memory" in standby("status", *WEST)[1]) == bool(limit)
