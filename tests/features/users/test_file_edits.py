"""A restart applies what changed in a node's files, once, and nothing else."""

from __future__ import annotations

from pathlib import Path

import pytest

from redraft.acl.user import hash_password
from redraft.config.settings import Settings
from redraft.node.base.wait_limit import MIN_LEADER_WAIT_MS
from support.access import ADMIN, ALL, accepting, administer, founded, restart, restart_all
from support.fleet import Fleet

SECRET = ("--cluster-secret", "s")
APP = "user app on >a\n"


class Users:
    """A file of users, the options that read it and the command that writes it."""

    def __init__(self, path: Path, kind: str) -> None:
        self.path = path
        self.options = ("--aclfile", path, *SECRET) if kind == "aclfile" else (path, *SECRET)
        self.save = "ACL SAVE" if kind == "aclfile" else "CONFIG REWRITE"

    def write(self, text: str) -> None:
        self.path.write_text(ADMIN + text)

    def found(self, text: str, size: int = 3) -> Fleet:
        self.write(text)
        return founded(size, *self.options)

    def restart(self, fleet: Fleet, node: int = 1, *more: str) -> None:
        restart(fleet, node, *self.options, *more)
        fleet.pass_time(3000)


@pytest.fixture(params=["aclfile", "config"])
def users(tmp_path: Path, request: pytest.FixtureRequest) -> Users:
    return Users(tmp_path / "users", request.param)


def test_a_declared_default_password_holds_at_a_node_without_the_file(users: Users) -> None:
    fleet = users.found(f"user default on >pw {ALL}\n")
    fleet[3].access_state = None
    restart(fleet, 3, *SECRET)
    assert (accepting(fleet, "pw"), accepting(fleet, "")) == ([1, 2, 3], [])


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("rights", [ALL, "~* +@all"])
def test_edits_take_effect_on_all_nodes(users: Users, size: int, rights: str) -> None:
    fleet = users.found(f"{APP}user default on nopass {rights}\n", size)
    administer(fleet, 1, "ACL SETUSER other on >o")
    for rule, valid in ((">one", {"one"}), (">two", {"two"}), (">one", {"one"}), ("nopass", {"", "one", "two"})):
        users.write(f"user default on {rule} {rights}\n")
        users.restart(fleet)
        for password in ("", "one", "two"):
            assert len(accepting(fleet, password)) == (size if password in valid else 0)
    assert (accepting(fleet, "a", "app"), len(accepting(fleet, "o", "other"))) == ([], size)


@pytest.mark.slow
def test_an_edit_holds_without_a_majority_and_survives_until_it_is_committed(users: Users) -> None:
    fleet = users.found(APP)
    fleet.cut(3)
    users.write("")
    for _ in range(2):
        restart(fleet, 3, *users.options)
        assert accepting(fleet, "a", "app") == [1, 2]
        fleet.pass_time(6000)
    fleet.heal()
    fleet.pass_time(3000)
    assert accepting(fleet, "a", "app") == []


@pytest.mark.slow
def test_an_edit_that_waits_for_a_majority_does_not_undo_a_later_change(users: Users) -> None:
    fleet = users.found("")
    fleet.cut(3)
    users.write(APP)
    restart(fleet, 3, *users.options)
    fleet.pass_time(MIN_LEADER_WAIT_MS - 1000)
    results = []
    fleet[3].node.user_service.editor.submit(lambda _: {b"app": None}, results.append)
    fleet.pass_time(1500)
    fleet.heal()
    fleet.pass_time(3000)
    assert (results, accepting(fleet, "a", "app")) == ([None], [])


@pytest.mark.parametrize("state", ["kept", "missing", "corrupt"])
def test_unchanged_lines_revive_nothing(users: Users, state: str) -> None:
    text = f"{APP}user default on >old {ALL}\n"
    fleet = users.found(text, 1)
    administer(fleet, 1, "ACL DELUSER app", "CONFIG SET requirepass new")
    saved = fleet[1].access_state or b""
    fleet[1].access_state = {"kept": saved, "missing": None, "corrupt": saved.replace(b"app", b"apq")}[state]
    users.write(f"{text}user added on >x\n")
    users.restart(fleet)
    assert accepting(fleet, "a", "app") == accepting(fleet, "old") == []
    assert accepting(fleet, "x", "added") == accepting(fleet, "new") == [1]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("by", ["edit", "save"])
def test_nodes_with_the_same_file_apply_a_change_once(users: Users, by: str) -> None:
    fleet = users.found("")
    if by == "edit":
        users.write(APP)
        users.restart(fleet)
    else:
        administer(fleet, 1, "ACL SETUSER app on >a", users.save)
    administer(fleet, 1, "ACL DELUSER app")
    assert accepting(restart_all(fleet, *users.options), "a", "app") == []


@pytest.mark.slow(quick_cases=1)
def test_a_file_saved_in_isolation_is_no_edit(users: Users) -> None:
    fleet = users.found("")
    administer(fleet, 1, "ACL SETUSER app on >a")
    fleet.cut(3)
    fleet.pass_time(3000)
    administer(fleet, 1, "ACL DELUSER app")
    administer(fleet, 3, users.save)
    users.restart(fleet, 3)
    fleet.heal()
    fleet.pass_time(3000)
    assert accepting(fleet, "a", "app") == []


def test_a_saved_user_can_be_removed_from_the_file(users: Users) -> None:
    fleet = users.found("", 1)
    administer(fleet, 1, "ACL SETUSER app on >a", users.save)
    users.write("")
    users.restart(fleet)
    assert accepting(fleet, "a", "app") == []


@pytest.mark.parametrize("load", [["ACL LOAD"], ["MULTI", "ACL LOAD", "EXEC"]])
def test_a_loaded_file_counts_as_read(tmp_path: Path, load: list[str]) -> None:
    users = Users(tmp_path / "users", "aclfile")
    fleet = users.found("", 1)
    users.write(APP)
    administer(fleet, 1, *load)
    administer(fleet, 1, "ACL DELUSER app")
    users.restart(fleet)
    assert accepting(fleet, "a", "app") == []


def test_a_start_without_the_file_deletes_nobody(users: Users) -> None:
    fleet = restart_all(users.found(APP, 1))
    assert accepting(fleet, "a", "app") == [1]
    users.write("")
    users.restart(fleet)
    assert accepting(fleet, "a", "app") == []


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("password", ["", "new"])
def test_removing_the_default_user_opens_no_node(users: Users, size: int, password: str) -> None:
    fleet = users.found(f"user default on >old {ALL}\n", size)
    users.write("")
    users.restart(fleet, 1, "--requirepass", password)
    assert (accepting(fleet, ""), len(accepting(fleet, password or "old"))) == ([], size)


def test_a_newly_added_old_file_revives_nothing(users: Users) -> None:
    fleet = founded(1, *ADMIN.replace("user", "--user").split())
    administer(fleet, 1, "ACL SETUSER app on >a", "ACL DELUSER app", "ACL SETUSER default off")
    users.write(f"{APP}user default on nopass {ALL}\n")
    users.restart(fleet)
    assert accepting(fleet, "a", "app") == accepting(fleet, "") == []


def test_a_password_added_during_an_upgrade_takes_effect(users: Users) -> None:
    fleet = users.found("user default on nopass ~* +@all\n", 1)
    fleet[1].access_state = None
    users.write("user default on >pw ~* +@all\n")
    users.restart(fleet)
    assert (accepting(fleet, ""), accepting(fleet, "pw")) == ([], [1])


def test_a_restarted_child_process_does_not_take_its_old_lines_for_edits(tmp_path: Path) -> None:
    (path := tmp_path / "users").write_text(f"{ADMIN}user default on >old {ALL}\n")
    parent = Settings(aclfile=path)
    (child := tmp_path / "child").write_text(parent.text() + parent.user_sources.directive("run"))
    fleet = founded(1, child)
    fleet[1].settings.acl_path = str(path)
    administer(fleet, 1, "ACL SETUSER app on >a", "CONFIG SET requirepass new", "ACL SAVE")
    restart_all(fleet, child, "--requirepass", "new")
    assert accepting(fleet, "a", "app") == accepting(fleet, "new") == [1]


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("first", ["nothing", "omit the file", "remove the line"])
def test_requirepass_replaces_a_password_that_is_no_longer_declared(users: Users, size: int, first: str) -> None:
    fleet = users.found(f"user default on >old {ALL}\n", size)
    options = users.options if first == "remove the line" else SECRET
    users.write("")
    if first != "nothing":
        assert len(accepting(restart_all(fleet, *options), "old")) == size
    for _ in range(2):
        restart(fleet, 1, *options, "--requirepass", "new")
        fleet.pass_time(3000)
        assert (accepting(fleet, "old"), len(accepting(fleet, "new"))) == ([], size)


@pytest.mark.slow(quick_cases=1)
def test_a_file_that_returns_instead_of_requirepass_protects_the_default_user(users: Users) -> None:
    fleet = users.found(f"user default on #{hash_password(b'old').decode()} {ALL}\n", 1)
    assert accepting(restart_all(fleet, "--requirepass", "new"), "old") == []
    users.restart(fleet)
    assert (accepting(fleet, "new"), accepting(fleet, "old")) == ([], [1])


@pytest.mark.slow(quick_cases=1)
def test_omitting_a_file_does_not_enable_the_default_user(users: Users) -> None:
    fleet = restart_all(users.found(f"user default off >old {ALL}\n", 1), "--requirepass", "new")
    assert accepting(fleet, "new") == accepting(fleet, "old") == []


def test_a_password_set_at_runtime_holds_until_the_acl_file_is_loaded(tmp_path: Path) -> None:
    users = Users(tmp_path / "users", "aclfile")
    fleet = users.found(f"user default on >old {ALL}\n", 1)
    administer(fleet, 1, "CONFIG SET requirepass tmp")
    users.restart(fleet)
    assert (accepting(fleet, "old"), accepting(fleet, "tmp")) == ([], [1])
    administer(fleet, 1, "ACL LOAD")
    assert (accepting(fleet, "old"), accepting(fleet, "tmp")) == ([1], [])


@pytest.mark.parametrize("options", [(), SECRET])
def test_dropping_the_only_user_argument_deletes_the_user(options: tuple[str, ...]) -> None:
    fleet = founded(1, *options, "--user", "bob", "on", ">b")
    assert accepting(fleet, "b", "bob") == [1]
    assert accepting(restart_all(fleet, *options), "b", "bob") == []
