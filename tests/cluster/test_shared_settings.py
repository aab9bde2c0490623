"""How the cluster's settings follow its operator and its members' configurations."""

import pytest

from redraft.cluster.changes import Admit, Announce, BootstrapCluster, Configure, ForceNewCluster, RaiseLevel, Retire
from redraft.cluster.records import NodeRecord
from redraft.cluster.shared_settings import SharedSettings
from redraft.cluster.slot_moves import RefusedError
from redraft.cluster.table import ClusterMetadata
from redraft.levels import NEWEST


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("1=a", None),
        ("1=a 2=b", None),
        ("1=a 2=a", "a"),
        ("1=a 2=a 1=b", "a"),
        ("1=a 2=a 1=b 2=b", "b"),
        ("1=a 2=a 1=", "a"),
        ("1=a 2=a 1= 2=", None),
        ("1=a 2=a 1= 2=b", "b"),
        ("1=a 2=a set=a 1= 2=", "a"),
        ("1=a 2=a set=b 1=a 2=a", "b"),
        ("1=a 2=a 2=b 1=", None),
        ("set=b 1=a", "b"),
        ("set=b 1=a 2=a", "a"),
    ],
)
def test_the_value_after_declarations_and_assignments(steps, expected):
    settings = SharedSettings()
    for who, value in [each.split("=") for each in steps.split()]:
        values = {"x": value} if value else {}
        settings = settings.assign(values) if who == "set" else settings.declare(int(who), values, (1, 2))
    assert settings.values.get("x") == expected


def new_table():
    return ClusterMetadata().after(BootstrapCluster({1: NodeRecord("a:1")}))


def announced(table, values):
    return table.after(Announce(1, "a:1", "first", NEWEST, "", values))


def test_a_node_that_joins_before_the_first_announcement_does_not_contradict_it():
    table = announced(new_table().after(Admit("b:1", "second", NEWEST)), {"x": "a"}).after(RaiseLevel(NEWEST))
    assert announced(table, {"x": "a", "y": "b"}).settings.values == {"x": "a"}


def test_settings_make_no_version_that_an_older_node_would_lack():
    table = announced(new_table(), {"x": "a"})
    assert announced(table, {"x": "b"}) is table


def test_recommended_outlasts_its_option_and_a_recovery_but_the_archive_does_not():
    table = announced(new_table(), {"recommended": "yes", "archive-log": "/a"}).after(RaiseLevel(NEWEST))
    assert announced(table, {}).settings.values == {"recommended": "yes"}
    assert table.after(ForceNewCluster(1)).settings.values == {"recommended": "yes"}


def test_the_default_number_of_replicas_does_not_replace_a_chosen_one():
    table = new_table().after(Configure({}, 0))
    assert table.after(Configure({}, 3, is_default=True)).replication_factor == 0


def test_the_first_number_of_replicas_waits_for_a_removal():
    with pytest.raises(RefusedError, match="node 2"):
        new_table().after(Admit("b:1", "second")).after(Retire(2)).after(Configure({}, 3))
