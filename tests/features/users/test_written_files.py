"""Nodes restart with the same access from the files that they write: password source, peer key and operation."""

from __future__ import annotations

from itertools import product
from pathlib import Path
from random import Random

import pytest

from redraft.acl.user import hash_password
from redraft.config.settings import Settings
from support.access import ADMIN, ALL, accepting, administer, founded, restart_all, run
from support.fleet import Fleet

CLEAR = f"user default on >old {ALL}\n"
HASHED = f"user default on #{hash_password(b'old').decode()} {ALL}\n"
SOURCES = {  # the configuration file, and the ACL file if there is one
    "none": ("", None),
    "none, aclfile": ("", ""),
    "restricted nopass": ("", "user default on nopass ~* +@all\n"),
    "requirepass": ("requirepass old\n", None),
    "requirepass, aclfile": ("requirepass old\n", ""),
    "requirepass, hash": ("requirepass old\n", HASHED),
    "requirepass, clear": ("requirepass old\n", CLEAR),
    "line": (CLEAR, None),
    "line, aclfile": (CLEAR, ""),
    "hashed line": (HASHED, None),
    "aclfile": ("", CLEAR),
    "hashed aclfile": ("", HASHED),
}
KEYS = {"alone": (1, ""), "password": (2, ""), "secret": (2, "cluster-secret s\n")}
CHANGES = {
    "none": "PING",
    "password": "CONFIG SET requirepass new",
    "spaces": ("CONFIG", "SET", "requirepass", "n w"),
    "open": ("CONFIG", "SET", "requirepass", ""),
    "rights": "ACL SETUSER default -keys",
    "off": "ACL SETUSER default off",
}
SAVE, REWRITE = "ACL SAVE", "CONFIG REWRITE"


def is_possible(source: str, key: str, change: str) -> bool:
    """A restricted default user needs a peer key."""
    if key != "password" or "old" in "".join(filter(None, SOURCES[source])):
        return True
    return source.startswith("none") and change not in ("rights", "off")


def found(directory: Path, source: str, key: str) -> Fleet:
    (config, acl), (size, secret) = SOURCES[source], KEYS[key]
    (directory / "acl").write_text(ADMIN + (acl or ""))
    (directory / "conf").write_text(config + secret + (ADMIN if acl is None else f"aclfile {directory}/acl\n"))
    return founded(size, directory / "conf")


def access(fleet: Fleet) -> list[object]:
    return [([*each.node.users], len(fleet.worlds) > 1 and each.settings.peer_key) for each in fleet.worlds.values()]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("source", "key", "change"), [row for row in product(SOURCES, KEYS, CHANGES) if is_possible(*row)]
)
def test_a_restart_keeps_the_users_and_the_peer_key(tmp_path: Path, source: str, key: str, change: str) -> None:
    orders = [[SAVE, REWRITE], [REWRITE, SAVE, REWRITE]] if change == "password" else [[SAVE, REWRITE]]
    for writes in [[REWRITE]] if SOURCES[source][1] is None else orders:
        fleet = found(tmp_path, source, key)
        for node in fleet.worlds:
            administer(fleet, node, CHANGES[change])
        for command in writes:
            (_, reply) = run(fleet, 1, "AUTH admin root", command)
            if "set cluster-secret on all nodes first" in str(reply):
                assert key == "password"
                assert change in ("spaces", "rights", "off")
                for node in fleet.worlds:
                    administer(fleet, node, "CONFIG SET cluster-secret s")
                administer(fleet, 1, command)
            assert not [*Settings.from_command_line([str(tmp_path / "conf")]).user_sources.duplicates()]
        assert reply == b"OK"
        before = access(fleet)
        assert access(restart_all(fleet, tmp_path / "conf")) == before


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize(
    ("source", "key", "change"),
    [
        row
        for row in product(SOURCES, KEYS, ("none", "password"))
        if is_possible(*row) and SOURCES[row[0]][1] is not None
    ],
)
def test_acl_save_alone_keeps_the_password(tmp_path: Path, source: str, key: str, change: str) -> None:
    fleet = found(tmp_path, source, key)
    for node in fleet.worlds:
        administer(fleet, node, CHANGES[change], SAVE)
    before = [*fleet[1].node.users]
    for world in restart_all(fleet, tmp_path / "conf").worlds.values():
        assert [*world.node.users] == before
        assert not world.node.user_service.guard.cuts_off_peers(world.node.users.default)
    assert key != "secret" or ">" not in (tmp_path / "acl").read_text()


def test_saving_does_not_replicate_requirepass(tmp_path: Path) -> None:
    fleet = found(tmp_path, "requirepass, aclfile", "secret")
    administer(fleet, 1, SAVE, "ACL LOAD", REWRITE)
    administer(restart_all(fleet, tmp_path / "conf"), 1, CHANGES["password"])
    assert (accepting(fleet, "new"), accepting(fleet, "old")) == ([1], [2])


def test_a_rewrite_that_would_conflict_with_the_command_line_fails(tmp_path: Path) -> None:
    (path := tmp_path / "conf").touch()
    fleet = founded(1, path, *f"--{CLEAR}".split())
    assert "conflicts" in str(run(fleet, 1, "AUTH old", CHANGES["password"], REWRITE))
    assert not path.read_text()


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("source", "command"), [("none", REWRITE), ("none, aclfile", SAVE)])
def test_any_accepted_name_and_pattern_is_read_back(tmp_path: Path, source: str, command: str) -> None:
    random, fleet = Random(1), found(tmp_path, source, "alone")
    parts = [*(each.encode() for each in "\"'\\#()*>|\x1c\x85\xa0\u2028\ufeff"), b"\xff", b"on", b"off", b""]
    for _ in range(100):
        name, word = (b"".join(random.choices(parts, k=2)) for _ in range(2))
        rule = random.choice((b"~%b", b"%%R~%b", b"&%b", b">%b", b"+select|%b", b"(~%b +get)")) % word
        fleet[1].connect()("ACL", "SETUSER", name, "on", rule)
    administer(fleet, 1, command)
    assert access(founded(1, tmp_path / "conf")) == access(fleet)
