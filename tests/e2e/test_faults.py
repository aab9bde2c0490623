"""Environment faults stop the server with a one-line error and a non-zero status, and lose no acknowledged write."""

from __future__ import annotations

import os
import random
import re
import shutil
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from support.processes import START_SECONDS, run_redraft
from support.real_cluster import eventually

MEGABYTE = 1 << 20


def refusal(*words: object, prefix: tuple[str, ...] = ()) -> str:
    """Run `redraft server`, expect a non-zero exit and return its one-line error, ignoring low disk space warnings."""
    process = run_redraft("server", *map(str, words), prefix=prefix)
    patience = threading.Timer(START_SECONDS, process.send_signal, [signal.SIGKILL])
    patience.start()
    assert process.stdout is not None
    printed = process.stdout.read()
    status = process.wait()
    patience.cancel()
    assert status in (1, 2), (status, printed)
    lines = [line for line in printed.splitlines() if "is nearly full" not in line]
    assert len(lines) == 1, printed
    assert lines[0].startswith("redraft: "), lines
    return lines[0]


def refused_directory(directory: Path, *words: object, prefix: tuple[str, ...] = ()) -> str:
    """Return the error with which the server rejects a directory."""
    return refusal("--port", 0, "--dir", directory, *words, prefix=prefix)


def ended_with_a_message(server: Any) -> str:
    """Wait for a server to exit without a traceback, and return its last log line."""
    status = server.wait()
    assert status == 1, (status, server.output)
    assert "Traceback" not in server.output
    return str(server.lines[-1])


@pytest.fixture
def mount(tmp_path: Path) -> Iterator[Callable[..., Path]]:
    """Mount small in-memory file systems: `mount(16)` has 16 MB. Skips the test if mounting is not permitted."""
    mounted: list[Path] = []

    def mount_one(megabytes: int) -> Path:
        path = tmp_path / f"disk-{len(mounted)}"
        path.mkdir()
        options = ["-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", str(path)]
        try:
            subprocess.run(["mount", *options], check=True, capture_output=True, timeout=30)
        except OSError, subprocess.CalledProcessError:
            pytest.skip("mounting a small disk needs root and the right to mount")
        mounted.append(path)
        return path

    yield mount_one
    for path in mounted:
        subprocess.run(["umount", "--lazy", str(path)], check=True, timeout=30)


def remount(path: Path, option: str) -> None:
    subprocess.run(["mount", "-o", f"remount,{option}", str(path)], check=True, timeout=30)


def fill(disk: Path) -> Path:
    """Fill the disk and return the filler file."""
    path = disk / "filler"
    with path.open("wb", buffering=0) as file:
        for block in (b"\0" * MEGABYTE, b"\0" * 4096):
            try:
                while file.write(block):
                    pass
            except OSError:
                continue
    return path


def test_a_binary_config_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "redraft.conf"
    path.write_bytes(bytes(range(128, 256)))
    assert str(path) in refusal(path)


def test_a_log_file_that_cannot_be_written_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    sentence = refused_directory(tmp_path / "data", "--logfile", tmp_path / "file" / "log")
    assert "log file" in sentence


# Sockets.


def test_a_port_in_use_is_refused(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        sentence = refused_directory(tmp_path / "data", "--bind", "127.0.0.1", "--port", port)
    assert f"cannot listen on 127.0.0.1 port {port}: Address already in use" in sentence


def test_a_non_local_bind_address_is_rejected(tmp_path: Path) -> None:
    assert "cannot listen on 192.0.2.1" in refused_directory(tmp_path / "data", "--bind", "192.0.2.1")


def test_a_unix_socket_that_cannot_be_created_is_rejected(tmp_path: Path) -> None:
    for path in (tmp_path / "none" / "socket", tmp_path / ("long" * 60)):
        assert "cannot listen on the Unix socket" in refused_directory(tmp_path / "data", "--unixsocket", path)


# The directory.


def test_a_directory_in_use_is_refused_and_its_holder_named(start: Callable[..., Any], tmp_path: Path) -> None:
    holder = start()
    sentence = refused_directory(tmp_path / "data")
    assert f"is in use by another process (pid {holder.process.pid})" in sentence
    assert holder.client().ping()


def test_a_directory_is_free_as_soon_as_its_holder_was_killed(start: Callable[..., Any]) -> None:
    start().kill()
    assert start().client().ping()


def test_a_path_through_a_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    for path in (tmp_path / "file", tmp_path / "file" / "data"):
        assert f"the data directory {path} cannot be used" in refused_directory(path)


def test_a_directory_that_cannot_be_created_is_rejected() -> None:
    assert "the data directory /proc/redraft cannot be used" in refused_directory(Path("/proc/redraft"))


def obeying_permissions() -> tuple[str, ...]:
    """Return a command prefix that makes file permissions apply to root too."""
    if os.geteuid() != 0:
        return ()
    prefix = ("setpriv", "--bounding-set", "-dac_override,-dac_read_search")
    try:
        subprocess.run([*prefix, "true"], check=True, capture_output=True, timeout=30)
    except OSError, subprocess.CalledProcessError:
        pytest.skip("root ignores permissions, and setpriv cannot change that here")
    return prefix


@pytest.mark.slow
def test_a_directory_without_read_or_write_permission_is_rejected(start: Callable[..., Any], tmp_path: Path) -> None:
    prefix = obeying_permissions()
    server = start()
    server.client().set("key", "value")
    assert server.stop() == 0
    for name in (".", "LOCK", "node.json", "log/CURRENT", "shard-1/image"):
        path = tmp_path / "data" / name
        mode = path.stat().st_mode
        path.chmod(0)
        try:
            assert str(tmp_path / "data") in refused_directory(tmp_path / "data", prefix=prefix), name
        finally:
            path.chmod(mode)
    assert start().client().get("key") == b"value"


@pytest.mark.slow
def test_a_new_directory_under_an_unwritable_parent_is_rejected(tmp_path: Path) -> None:
    prefix = obeying_permissions()
    (tmp_path / "closed").mkdir(0o500)
    sentence = refused_directory(tmp_path / "closed" / "data", prefix=prefix)
    assert "this user may not write to it" in sentence


@pytest.mark.slow
def test_a_disk_that_is_read_only_is_refused(mount: Callable[..., Path], start: Callable[..., Any]) -> None:
    disk = mount(64)
    server = start(directory=disk / "data")
    server.client().set("key", "value")
    assert server.stop() == 0
    remount(disk, "ro")
    for directory in (disk / "data", disk / "new"):
        assert "its file system is read-only" in refused_directory(directory)
    remount(disk, "rw")
    assert start(directory=disk / "data").client().get("key") == b"value"


# Corruption.


def flip_a_byte(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[100] ^= 0xFF
    path.write_bytes(data)


def cut_short(path: Path) -> None:
    path.write_bytes(path.read_bytes()[: path.stat().st_size // 3])


DAMAGES: list[tuple[str, Callable[[Path], object], str]] = [
    ("shard-1/image/*.sst", flip_a_byte, "the data is corrupt"),
    ("shard-1/image/*.sst", Path.unlink, "the data is corrupt"),
    ("shard-1/image", shutil.rmtree, "its image is empty"),
    ("log", shutil.rmtree, "has data but no log"),
    ("log/*.log", cut_short, "a log file is corrupt or truncated"),
    ("log/MANIFEST-*", Path.unlink, "the data is corrupt"),
    (
        "node.json",
        lambda path: [each.write_text("{") for each in path.parent.glob("node.json*")],
        "node.json is corrupt",
    ),
]


@pytest.mark.slow
def test_corruption_prevents_startup(start: Callable[..., Any], tmp_path: Path) -> None:
    """The directory has flushed keys, and later writes in the log."""
    server = start("--log-retain-entries", "0")
    server.client().mset({f"key:{number}": "x" * 100 for number in range(100)})
    assert server.stop() == 0
    server = start("--log-retain-entries", "0")
    client = server.client()
    for number in range(100):
        client.set(f"later:{number}", "x" * 100)
    server.kill()
    for name, damage, sentence in DAMAGES:
        copy = shutil.copytree(tmp_path / "data", tmp_path / "copy")
        damage(max(copy.glob(name)))
        assert sentence in refused_directory(copy), name
        shutil.rmtree(copy)
    assert start().client().dbsize() == 200


# A full disk.


@pytest.mark.slow
def test_a_full_disk_is_refused_at_the_start(mount: Callable[..., Path], start: Callable[..., Any]) -> None:
    disk = mount(64)
    server = start(directory=disk / "data")
    server.client().set("key", "value")
    assert server.stop() == 0
    filler = fill(disk)
    for directory in (disk / "data", disk / "new"):
        assert re.search(r"full|No space left", refused_directory(directory))
    filler.unlink()
    shutil.rmtree(disk / "new", ignore_errors=True)
    assert start(directory=disk / "data").client().get("key") == b"value"


def value(number: int) -> bytes:
    """Incompressible bytes."""
    return random.Random(number).randbytes(60_000)


def write_until_refused(client: redis.Redis) -> tuple[int, redis.RedisError]:
    """Write until the server refuses or exits; return the number of acknowledged writes and the error."""
    for number in range(4000):
        try:
            client.set(f"key:{number}", value(number))
        except redis.RedisError as error:
            return number, error
    raise AssertionError("the disk is never full")


@pytest.mark.slow
@pytest.mark.parametrize("flush", [False, True], ids=["while the log is written", "while an image is written too"])
def test_a_full_disk_without_a_reserve_loses_no_acknowledged_write(
    mount: Callable[..., Path], start: Callable[..., Any], flush: bool
) -> None:
    disk = mount(24)
    options = ("--disk-reserve", "0", "--flush-log-bytes", "4mb" if flush else "1gb")
    server = start(*options, directory=disk / "data")
    acknowledged, error = write_until_refused(server.client(retry=Retry(NoBackoff(), 0)))
    assert acknowledged > 50
    if str(error).startswith("MISCONF"):  # a flush ran out of space before the log did
        server.kill()
    else:
        assert re.search(r"full|No space left", ended_with_a_message(server))
    remount(disk, "size=256m")
    client = start(directory=disk / "data").client()
    assert all(client.get(f"key:{number}") == value(number) for number in range(acknowledged))
    client.set("after", "wards")


@pytest.mark.slow
def test_a_nearly_full_disk_rejects_writes_that_need_space(
    mount: Callable[..., Path], start: Callable[..., Any]
) -> None:
    disk = mount(128)
    client = start(directory=disk / "data").client()
    acknowledged, error = write_until_refused(client)  # a flush may free space for the next write
    assert str(error).startswith("MISCONF the disks of this shard's nodes are nearly full")
    assert all(client.get(f"key:{number}") == value(number) for number in range(acknowledged))
    assert client.delete("key:0") == 1
    remount(disk, "size=512m")
    eventually(lambda: accepts(client))


def accepts(client: redis.Redis) -> bool:
    """Whether a write is accepted."""
    try:
        return bool(client.set("more", "v"))
    except redis.ResponseError:
        return False


@pytest.mark.slow
def test_a_full_disk_during_the_shutdown_flush_loses_nothing(
    mount: Callable[..., Path], start: Callable[..., Any]
) -> None:
    disk = mount(64)
    # Neither the filling disk nor the pause in the writes may cause an earlier flush.
    server = start("--disk-reserve", "0", "--flush-log-bytes", "64gb", directory=disk / "data")
    client = server.client()
    for number in range(100):
        client.set(f"key:{number}", value(number))
    filler = fill(disk)
    server.process.terminate()
    assert re.search(r"full|No space left", ended_with_a_message(server))
    filler.unlink()
    client = start(directory=disk / "data").client()
    assert all(client.get(f"key:{number}") == value(number) for number in range(100))
