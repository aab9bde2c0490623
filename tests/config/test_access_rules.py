"""ACL rules in a configuration set requirepass, declare users, or are refused."""

from __future__ import annotations

import hashlib
from pathlib import Path

import pytest

from redraft.acl.files import configured_users
from redraft.assembly.commands import TABLE
from redraft.cli.commands.check_config import report, validate
from redraft.config.settings import Settings
from redraft.errors import CommandError, UserError

ALL = "~* &* +@all"
DIGEST = hashlib.sha256(b"hunter2").hexdigest()
every_source = pytest.mark.parametrize("source", ["file", "aclfile", "include", "arguments"])


def load(directory: Path, source: str, rules: str, text: str = "") -> Settings:
    (directory / "users").write_text(f"user {rules}\n")
    lines = {"file": f"user {rules}", "aclfile": "aclfile users", "include": f"include {directory}/users"}
    (directory / "conf").write_text(f"{lines.get(source, '')}\n{text}\n")
    arguments = ["--user", *rules.split()] if source == "arguments" else []
    return Settings.from_command_line([str(directory / "conf"), "--dir", str(directory), *arguments])


@every_source
@pytest.mark.parametrize(
    ("rules", "text", "password"),
    [
        (f"default on >hunter2 {ALL}", "", b"hunter2"),
        ("default reset ON nopass >Hunter2 allkeys resetchannels allchannels -@all allcommands", "", b"Hunter2"),
        (f"default on >old >hunter2 <old {ALL}", "", b"hunter2"),
        (f"default on sanitize-payload #{DIGEST} {ALL}", "requirepass hunter2", b"hunter2"),
        ("default on >hunter2 ~* +@all", "acl-pubsub-default allchannels", b"hunter2"),
        (f"default on nopass {ALL}", "requirepass hunter2", b"hunter2"),
        (f"default on nopass {ALL}", "", b""),
        ("retired off >old ~app:* +get", "requirepass hunter2", b"hunter2"),
    ],
)
def test_enforceable_rules_set_the_password(
    tmp_path: Path, source: str, rules: str, text: str, password: bytes
) -> None:
    settings = load(tmp_path, source, rules, text)
    assert (settings.requirepass, settings.ignored()) == (password, [])


@every_source
@pytest.mark.parametrize(
    ("rules", "text", "reason"),
    [
        (f"default on >hunter2 {ALL} db=0", "", "rule 6"),
        (f"default on hunter2 {ALL}", "", "rule 2"),
        (f"default on > {ALL}", "", "rule 2"),
        (f"default on >hunter2 {ALL}", "requirepass other", "conflicts"),
        ("app on +nonsense", "", "Unknown command"),
        ("app on (>hunter2 +get)", "", "selector"),
        (f"on >hunter2 {ALL}", "", "name is missing"),
        ("default off", "await-cluster yes", "needs cluster-secret"),
    ],
)
def test_invalid_rules_are_refused(tmp_path: Path, source: str, rules: str, text: str, reason: str) -> None:
    with pytest.raises(UserError) as refusal:
        validate(load(tmp_path, source, rules, text))
    assert reason in str(refusal.value)
    assert "hunter2" not in str(refusal.value)
    assert DIGEST not in str(refusal.value)


@every_source
@pytest.mark.parametrize("rules", ["default off &* -@all", f"default on #{DIGEST} {ALL}", "app on ~a &* -@all +get"])
def test_other_rules_declare_users(tmp_path: Path, source: str, rules: str) -> None:
    settings = load(tmp_path, source, rules)
    (tmp_path / "printed").write_text(settings.text())
    for each in (settings, Settings.from_command_line([str(tmp_path / "printed")])):
        assert [user.line() for user in configured_users(each, TABLE).values()] == [f"user {rules}".encode()]
        assert each.requirepass == b""


def test_a_disabled_user_may_name_unknown_commands(tmp_path: Path) -> None:
    assert configured_users(load(tmp_path, "file", "retired off +graph.query"), TABLE) == {}


def test_an_aclfile_has_no_quoting(tmp_path: Path) -> None:
    assert load(tmp_path, "aclfile", f"default on >it's {ALL}").requirepass == b"it's"


def test_a_missing_or_foreign_aclfile_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="can't open aclfile"):
        Settings(aclfile=tmp_path / "users")
    (tmp_path / "users").write_text("requirepass x\n")
    with pytest.raises(UserError, match="only user lines"):
        Settings(aclfile=tmp_path / "users")


@pytest.mark.parametrize("password", [b"new", b""])
def test_rewrite_replaces_the_password_of_a_user_line(tmp_path: Path, password: bytes) -> None:
    settings = load(tmp_path, "file", f"default on >hunter2 {ALL}")
    settings.set_many([(b"requirepass", password)])
    settings.rewrite()
    assert "hunter2" not in (tmp_path / "conf").read_text()
    assert Settings.from_command_line([settings.config_file]).requirepass == password


@pytest.mark.parametrize("source", ["aclfile", "include"])
@pytest.mark.parametrize("password", [b"new", b""])
def test_rewrite_fails_if_another_file_has_the_old_password(tmp_path: Path, source: str, password: bytes) -> None:
    settings = load(tmp_path, source, f"default on >hunter2 {ALL}")
    settings.rewrite()
    before = (tmp_path / "conf").read_text()
    assert "hunter2" not in before
    settings.set_many([(b"requirepass", password)])
    with pytest.raises(CommandError, match="requirepass"):
        settings.rewrite()
    assert (tmp_path / "conf").read_text() == before


@pytest.mark.parametrize(
    ("name", "off", "on"),
    [("tls-replication", "no", "yes"), ("tls-auth-clients-user", "off", "CN"), ("tls-auto-reload-interval", "0", "60")],
)
def test_unsupported_tls_features_may_only_be_turned_off(name: str, off: str, on: str) -> None:
    assert Settings(**{name: off}).text() == Settings().text()
    with pytest.raises(UserError, match="cannot be enforced"):
        Settings(**{name: on})


@pytest.mark.parametrize("name", ["@array", "arget", "ts.read"])
def test_rules_may_name_what_only_redis_8_has(tmp_path: Path, name: str) -> None:
    (user,) = configured_users(load(tmp_path, "aclfile", f"app on +{name}"), TABLE).values()
    assert user.describe() == f"on resetchannels -@all +{name}".encode()
    assert all("no_auth" in each.flags for each in TABLE if user.permissions.allows_command(each))


@pytest.mark.parametrize("source", ["file", "aclfile", "include"])
@pytest.mark.parametrize("rules", ["app on >hunter2", f"default on >hunter2 {ALL}"])
def test_check_config_rejects_a_duplicate_user(tmp_path: Path, source: str, rules: str) -> None:
    settings = load(tmp_path, source, f"{rules}\nuser {rules}")
    validate(settings)
    with pytest.raises(UserError, match=r"line 2.*Duplicate user"):
        report(settings)
