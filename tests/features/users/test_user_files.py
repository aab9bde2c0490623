"""ACL SAVE, ACL LOAD and CONFIG REWRITE."""

from __future__ import annotations

from pathlib import Path

import pytest

from redraft.config.settings import Settings
from support.world import World

AWKWARD_RULES = (b"on", b">hunter2", b"~it's\"\xff", b"(+get %R~#a)")


def configured(path: Path) -> World:
    world = World()
    world.settings = Settings.from_command_line([str(path)])
    world.restart()
    return world


def test_saved_users_load_again(tmp_path: Path) -> None:
    (path := tmp_path / "users").touch()
    client = World(aclfile=path, acl_recovery_password="rescue").connect()
    assert (client("ACL", "SETUSER", "app", *AWKWARD_RULES), client("ACL", "SAVE")) == (b"OK", b"OK")
    saved = client("ACL", "LIST")
    assert path.read_bytes().splitlines() == [line.replace(b" sanitize-payload", b"") for line in saved[:2]]
    assert client.pipeline("ACL SETUSER app off", "ACL SETUSER other", "ACL LOAD", "ACL LIST")[2:] == [b"OK", saved]
    assert World(aclfile=path).connect()("ACL", "LIST") == saved[:2]


@pytest.mark.parametrize("line", ["user b on hunter2", "user a off", "user", "hunter2", "user b (+get"])
def test_an_invalid_file_changes_nothing(tmp_path: Path, line: str) -> None:
    (path := tmp_path / "users").write_text("user old on\n")
    client = World(aclfile=path).connect()
    path.write_text(f"user a on\n{line}\n")
    error = str(client("ACL", "LOAD"))
    assert "line 2" in error
    assert "hunter2" not in error
    assert client("ACL", "USERS") == [b"default", b"old"]


def test_a_file_without_the_default_user_does_not_open_it(tmp_path: Path) -> None:
    (path := tmp_path / "users").touch()
    world = World(aclfile=path)
    assert world.connect().pipeline("ACL SETUSER default >hunter2", "ACL LOAD") == [b"OK", b"OK"]
    assert world.node.users.requires_auth


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("name", ["SAVE", "LOAD"])
def test_the_file_commands_need_an_aclfile(name: str) -> None:
    assert "not configured to use an ACL file" in str(World().connect()("ACL", name))


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    "change", ["PING", "ACL SETUSER default resetpass >new", "ACL SETUSER default -keys", "CONFIG SET requirepass new"]
)
def test_a_rewritten_configuration_reproduces_the_users(tmp_path: Path, change: str) -> None:
    (path := tmp_path / "conf").write_text("# note\nuser default on >old ~* &* +@all\nuser gone on\n")
    world = configured(path)
    client = world.connect()
    client.pipeline("AUTH old", "ACL DELUSER gone", change)
    assert (client("ACL", "SETUSER", "app", *AWKWARD_RULES), client("CONFIG", "REWRITE")) == (b"OK", b"OK")
    text = path.read_text()
    assert text.startswith("# note\n")
    assert list(configured(path).node.users) == list(world.node.users)
    assert (client("CONFIG", "REWRITE"), path.read_text()) == (b"OK", text)
