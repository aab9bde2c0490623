"""Which of the clusters that a gateway knows is the primary, from the states that real role changes leave."""

from __future__ import annotations

from itertools import pairwise

import msgspec
import pytest
from msgspec import structs

from redraft.features.gateway.description import describe, read_description
from redraft.features.gateway.known_clusters import KnownClusters
from redraft.features.gateway.seeds import IDLE_POLL_MS, OUTAGE_POLL_MS, Seeds
from redraft.keyspace.replication import INITIAL, Lineage, Role, decode_state, encode
from support.regions import Regions


class Observer:
    """Looks at clusters as a gateway does."""

    def __init__(self, regions: Regions) -> None:
        self._regions = regions
        self._clusters = KnownClusters()
        self._identities: dict[str, str] = {}

    def look(self, *names: str) -> Observer:
        for name in names:
            self._identities[name] = self._clusters.note(name, self._regions.status(name).state)
        return self

    def primary_from(self, name: str) -> str:
        """The cluster at which a gateway ends up that is at this one."""
        successor = self._clusters.maybe_successor(self._identities[name])
        return name if successor is None else successor.rpartition("-")[0]


@pytest.fixture
def regions():
    found = Regions(west="one node", east="one node", north="one node")
    found.follow("east", "west")
    return found


def change(regions: Regions, name: str, *words: str) -> None:
    assert not isinstance(regions.call(name, ("REDRAFT", "STANDBY", *words)), Exception)


def switch_over(regions: Regions, source: str, standby: str) -> None:
    change(regions, source, "SWITCHOVER", regions.addresses(standby))
    regions.until(lambda: regions.role(standby) is Role.PRIMARY)


def answer(regions: Regions, seeds: Seeds, name: str) -> str:
    """Give a gateway's seeds the description of a cluster, and return its identity."""
    node = regions.nodes(name)[0]
    reply = describe(node, b"nonce", node.standby.status.state)
    return seeds.note_answer(name, read_description(reply, b"nonce", b"", b""))


def primaries(observer: Observer) -> set[str]:
    observer.look("west", "east", "north")
    return {observer.primary_from("west"), observer.primary_from("east")}


def test_both_clusters_lead_to_the_primary_after_each_switchover(regions):
    observer = Observer(regions)
    assert primaries(observer) == {"west"}
    for source, standby in (("west", "east"), ("east", "west")):
        switch_over(regions, source, standby)
        assert primaries(observer) == primaries(Observer(regions)) == {standby}
    assert observer.primary_from("north") == "north"


def test_a_forced_promotion_stays_visible_after_later_switchovers(regions):
    def lineage(name: str) -> Lineage:
        return regions.status(name).state.lineage_at(name)

    original = lineage("west")
    switch_over(regions, "west", "east")
    assert lineage("east").has_all_writes_of(original)
    change(regions, "west", "PROMOTE")
    promoted = lineage("west")
    regions.follow("north", "west")
    switch_over(regions, "west", "north")
    found = [lineage("north").has_all_writes_of(earlier) for earlier in (original, lineage("east"), promoted)]
    assert found == [False, False, True]


def test_a_switchover_is_followed_if_the_source_is_lost_before_it_says_so(regions):
    observer = Observer(regions).look("west", "east")
    switch_over(regions, "west", "east")
    assert observer.look("east").primary_from("west") == "east"


@pytest.mark.slow
def test_the_latest_forced_promotion_wins_against_a_writable_old_source(regions):
    observer = Observer(regions)
    for old, new in (("west", "east"), ("east", "west"), ("west", "east")):
        regions.follow(new, old, "DISCARD")
        change(regions, new, "PROMOTE")
        assert regions.role(old) is regions.role(new) is Role.PRIMARY
        assert primaries(observer) == primaries(Observer(regions)) == {new}


def test_a_fenced_successor_does_not_make_the_old_source_the_primary_again(regions):
    change(regions, "east", "PROMOTE")
    change(regions, "east", "FENCE")
    assert Observer(regions).look("west", "east").primary_from("east") == "east"


def test_an_outdated_member_does_not_lead_back(regions):
    clusters, outdated = KnownClusters(), regions.status("west").state
    switch_over(regions, "west", "east")
    clusters.note("west", regions.status("west").state)
    clusters.note("west", outdated)
    assert clusters.maybe_successor(clusters.note("east", regions.status("east").state)) is None


def test_a_second_standby_leads_to_the_promoted_one(regions):
    regions.follow("north", "west")
    change(regions, "east", "PROMOTE")
    assert Observer(regions).look("north", "east").primary_from("north") == "east"


def test_an_independent_standby_replaces_nothing(regions):
    observer = Observer(regions).look("west", "east")
    change(regions, "east", "PROMOTE", "INDEPENDENT")
    assert regions.role("east") is Role.PRIMARY
    assert observer.look("east").primary_from("west") == "west"


@pytest.mark.parametrize(("name", "request_"), [("west", "FENCE"), ("east", "PROMOTE")])
def test_an_independent_standby_takes_over_after_a_fence_or_an_ordinary_promotion(regions, name, request_):
    change(regions, "east", "PROMOTE", "INDEPENDENT")
    change(regions, "east", "PROMOTE", "INDEPENDENT")
    observer = Observer(regions).look("west", "east")
    assert observer.primary_from("west") == "west"
    change(regions, name, request_)
    assert primaries(observer) == primaries(Observer(regions)) == {"east"}


@pytest.mark.parametrize("clusters", ["west east", "west east west"])
def test_a_former_primary_that_becomes_independent_replaces_nothing(regions, clusters):
    for copy, primary in pairwise(clusters.split()):
        switch_over(regions, copy, primary)
    change(regions, copy, "PROMOTE", "INDEPENDENT")
    observer = Observer(regions).look("west", "east")
    assert observer.primary_from(primary) == primary
    change(regions, primary, "FENCE")
    assert observer.look(primary).primary_from(primary) == copy


def test_a_switchover_of_its_source_does_not_lead_to_an_independent_standby(regions):
    change(regions, "east", "PROMOTE", "INDEPENDENT")
    regions.follow("north", "west")
    change(regions, "west", "SWITCHOVER", regions.addresses("north"))
    for role in (Role.FENCED, Role.STANDBY):
        regions.until(lambda: regions.role("west") is role)  # noqa: B023
        assert Observer(regions).look("west", "east").primary_from("west") == "west"


def test_an_old_source_is_avoided_during_and_after_a_switchover_of_its_successor(regions):
    change(regions, "east", "PROMOTE")
    regions.follow("north", "east")
    change(regions, "east", "SWITCHOVER", regions.addresses("north"))

    def has_ended() -> bool:
        assert "west" not in primaries(Observer(regions))
        return regions.role("north") is Role.PRIMARY

    regions.until(has_ended)
    assert primaries(Observer(regions)) == {"north"}
    for other in ("north", "east"):  # the third is down
        assert Observer(regions).look("west", other).primary_from("west") == other


def test_an_old_source_is_avoided_after_an_abandoned_switchover_of_its_successor(regions):
    change(regions, "east", "PROMOTE")
    regions.follow("north", "east")
    change(regions, "east", "SWITCHOVER", regions.addresses("north"), "TIMEOUT", "500")
    regions.is_cut = True
    regions.until(lambda: regions.status("east").state.failure)
    assert primaries(Observer(regions)) == {"east"}


def test_a_promotion_by_the_previous_release_is_recognized(regions):
    change(regions, "east", "PROMOTE")
    fields = msgspec.msgpack.decode(encode(regions.status("east").state))
    older, clusters = decode_state(encode(fields[:-1])), KnownClusters()
    assert older.lineage is None
    successor = clusters.note("east", older)
    assert clusters.maybe_successor(clusters.note("west", regions.status("west").state)) == successor


def test_a_second_primary_is_reported_while_it_answers(regions):
    change(regions, "east", "PROMOTE", "INDEPENDENT")
    seeds = Seeds(["west", "east", "north"])
    own = answer(regions, seeds, "west")
    answer(regions, seeds, "east")
    answer(regions, seeds, "north")
    assert "and that of east;" in seeds.second_primary_warning(own, regions.status("west").state)
    seeds.note_failure("east")
    assert not seeds.second_primary_warning(own, regions.status("west").state)


def test_a_promoted_backup_of_the_standby_replaces_nothing(regions):
    change(regions, "east", "PROMOTE")
    clusters = KnownClusters()
    clusters.note("restored", regions.status("east").state)
    assert clusters.maybe_successor(clusters.note("west", regions.status("west").state)) is None


def test_a_healthy_gateway_asks_only_other_clusters_and_only_if_there_is_replication(regions):
    seeds = Seeds(["west", "east"])
    identities = {name: answer(regions, seeds, name) for name in seeds.addresses}

    def polls(state, *, has_outage=False):
        conditions = {"is_isolated": False, "has_outage": has_outage, "is_switching": False}
        return [seeds.maybe_poll_ms(name, identities["west"], state, **conditions) for name in seeds.addresses]

    state = regions.status("west").state
    assert polls(INITIAL) == polls(INITIAL, has_outage=True) == [None, None]
    assert polls(state) == [None, IDLE_POLL_MS]
    assert polls(state, has_outage=True) == [None, OUTAGE_POLL_MS]
    assert polls(structs.replace(state, role=Role.FENCED)) == [IDLE_POLL_MS, OUTAGE_POLL_MS]


def test_an_independent_copy_does_not_replace_a_source_that_is_fenced_for_another_standby(regions):
    regions.follow("north", "west")
    change(regions, "east", "PROMOTE", "INDEPENDENT")
    change(regions, "west", "FENCE")
    observer = Observer(regions).look("west", "east", "north")
    assert observer.primary_from("west") == "west"
    change(regions, "north", "PROMOTE")
    assert observer.look("north").primary_from("west") == "north"


def test_an_independent_copy_replaces_a_fenced_source_after_a_switchover_and_back(regions):
    switch_over(regions, "west", "east")
    switch_over(regions, "east", "west")
    change(regions, "east", "PROMOTE", "INDEPENDENT")
    change(regions, "west", "FENCE")
    assert Observer(regions).look("west", "east").primary_from("west") == "east"


@pytest.mark.slow
def test_a_gateway_that_starts_during_a_switchover_uses_the_fenced_source(regions):
    change(regions, "west", "SWITCHOVER", regions.addresses("east"))
    regions.until(lambda: regions.role("west") is Role.FENCED)
    seeds = Seeds(["east", "west"])
    for name in seeds.addresses:
        answer(regions, seeds, name)
    assert seeds.choose() == "west"
