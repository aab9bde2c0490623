"""Configuration files with varied encodings and common mistakes."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from redraft.config.settings import Settings
from redraft.errors import UserError


def load(directory: Path, data: bytes, *words: str) -> Settings:
    (directory / "conf").write_bytes(data)
    return Settings.from_command_line([str(directory / "conf"), *words])


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_encodings_and_line_ends_are_read_and_rewritten(tmp_path: Path, encoding: str, end: str) -> None:
    text = f"# comment{end}requirepass grün{end}hz 20{end}"
    settings = load(tmp_path, text.encode(encoding))
    assert (settings.requirepass, settings.hz) == ("grün".encode(), 20)
    settings.set_many([(b"hz", b"30")])
    settings.rewrite()
    assert (tmp_path / "conf").read_bytes() == text.replace("20", "30").encode()


@pytest.mark.parametrize("data", [bytes(100), b"REDIS0011\xfe\x00", "#\nhz 1".encode("utf-16-le"), b"\xff\xfeh"])
def test_a_binary_file_is_refused(tmp_path: Path, data: bytes) -> None:
    with pytest.raises(UserError, match="is not a text file"):
        load(tmp_path, data)


@pytest.mark.parametrize(
    "line",
    [
        "requirepass hunter2 # comment", 'requirepass "hunter2 x', "requirepas hunter2", "requirepass=hunter2 x",
        "requirepass: hunter2", "requirepasshunter2", "requirepass\xa0hunter2", "password hunter2", "token=hunter2",
        "CLUSTER_SECRET hunter2", "masterauth a hunter2", "primaryauth hunter2 a", "tls-key-file-pass hunter2 a",
        "port 1 requirepass hunter2", "port 1 -a hunter2", "join redis://:hunter2@host x", "requirepass\nhunter2",
        "hz 1\nhunter2", "rename-command config hunter2 x", "usr default on >hunter2",
    ],
)  # fmt: skip
def test_errors_do_not_reveal_passwords(tmp_path: Path, line: str) -> None:
    with pytest.raises(UserError, match=r"line \d") as in_file:
        load(tmp_path, line.encode())
    with pytest.raises(UserError) as in_arguments:
        Settings.from_command_line(f"--{line}".split(" "))
    assert "hunter2" not in f"{in_file.value} {in_arguments.value}"


def test_a_password_keeps_its_bytes_in_an_ascii_locale() -> None:
    code = "from redraft.config.settings import Settings; print(Settings.from_command_line(['-']).requirepass.hex())"
    env = {**os.environ, "LC_ALL": "C", "PYTHONUTF8": "0"}
    output = subprocess.check_output([sys.executable, "-c", code], input="requirepass ü".encode(), env=env)
    assert output == b"c3bc\n"


def test_options_of_newer_redis_and_valkey_load(tmp_path: Path) -> None:
    text = 'locale-collate ""\nset-max-listpack-entries 128\narray-slice-size 512\ncommandlog-execution-slower-than 5\n'
    settings = load(tmp_path, text.encode())
    assert [name for name, _ in settings.ignored()] == ["array-slice-size"]
    assert settings.slowlog_log_slower_than == 5


def test_rewrite_does_not_persist_the_bootstrap_flag(tmp_path: Path) -> None:
    load(tmp_path, b"require-bootstrap yes\n", "--bootstrap").rewrite()
    assert (tmp_path / "conf").read_text() == "require-bootstrap yes\n"
