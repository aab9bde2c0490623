"""`requirepass` is local, but a new member inherits it, and a node that lacks it is reported."""

from __future__ import annotations

import pytest

from redraft.acl.user import hash_password
from redraft.features.monitoring.cluster_view import node_report
from redraft.features.users.access_state import AccessState
from support.access import ADMIN, accepting, administer, founded, restart, run
from support.fleet import Fleet

OPTIONS = ("--cluster-secret", "s", *f"--{ADMIN}".split())
CLEAR = ("CONFIG", "SET", "requirepass", "")


@pytest.fixture
def fleet() -> Fleet:
    """Node 3 is in the state in which a join without `requirepass` leaves it."""
    fleet = founded(3, *OPTIONS, "--requirepass", "pw")
    fleet[3].access_state = AccessState(inherited=(hash_password(b"pw"),)).encode()
    restart(fleet, 3, *OPTIONS)
    fleet.pass_time(3000)
    return fleet


@pytest.mark.slow
def test_an_inherited_password_follows_a_rotation_and_holds_in_isolation(fleet: Fleet) -> None:
    for node in (1, 2):
        administer(fleet, node, "CONFIG SET requirepass new")
    fleet.cut(3)
    restart(fleet, 3, *OPTIONS)
    fleet.pass_time(3000)
    assert (accepting(fleet, "new"), accepting(fleet, "pw")) == ([1, 2, 3], [])


def test_an_inheriting_node_opens_with_the_last_of_its_peers(fleet: Fleet) -> None:
    assert "inherits" in str(run(fleet, 3, "AUTH pw", "ACL SETUSER default nopass"))
    for node, opened in ((3, []), (1, [1]), (2, [1, 2, 3])):
        administer(fleet, node, CLEAR)
        assert accepting(fleet, "") == opened


@pytest.mark.slow
def test_an_inherited_password_outlasts_its_source_until_it_is_cleared(fleet: Fleet) -> None:
    for node in (1, 2):
        fleet[node].access_state = fleet[3].access_state
        restart(fleet, node, *OPTIONS)
    fleet.pass_time(3000)
    assert accepting(fleet, "") == []
    administer(fleet, 3, CLEAR)
    assert accepting(fleet, "") == [1, 2, 3]


@pytest.mark.slow
def test_a_more_open_node_is_named_until_it_has_a_password(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    restart(fleet, 2, *OPTIONS)
    fleet.pass_time(3000)
    assert [len(node_report(each.node).problems) for each in fleet.worlds.values()] == [0, 1, 0]
    assert "without a password, unlike node 1, 3" in str(run(fleet, 2, "REDRAFT STATUS"))
    assert caplog.text.count("node 2 at 10.0.0.2:7000 accepts clients without a password") == 3
    administer(fleet, 2, "CONFIG SET requirepass other")
    assert node_report(fleet[2].node).problems == []


@pytest.mark.slow
def test_a_replicated_change_causes_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    administer(founded(3, *OPTIONS), 2, "ACL SETUSER default >pw", "ACL SETUSER default nopass")
    assert "without a password" not in caplog.text


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("rules", "warns"), [("", True), ("off", False), ("off nopass", False)])
def test_an_unknown_password_is_reported_only_if_the_default_user_needs_it(
    rules: str, warns: bool, caplog: pytest.LogCaptureFixture
) -> None:
    options = (*OPTIONS, "--user", "default", *rules.split()) if rules else OPTIONS
    fleet = founded(3, *options)
    fleet[3].access_state = AccessState(inherited=()).encode()
    restart(fleet, 3, *options)
    assert ("inherited password is unknown" in caplog.text) == warns
