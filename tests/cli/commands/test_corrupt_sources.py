"""`redraft import` of a corrupt file reports the offset in a one-line error and writes nothing."""

from __future__ import annotations

import io
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from redraft.rdb import file_writer
from redraft.rdb.encode import encode
from redraft.shard.entry import pack
from support.command_line import redraft
from support.payloads import contents
from support.processes import free_port
from support.tries import tries

examples = settings(
    max_examples=tries(80), suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow]
)


@pytest.mark.slow
@given(kept=st.lists(contents, min_size=1, max_size=4), data=st.data(), has_checksum=st.booleans())
@examples
def test_a_corrupt_rdb_file_is_rejected(
    tmp_path: Path, kept: list[object], data: st.DataObject, has_checksum: bool
) -> None:
    out = io.BytesIO()
    file = file_writer.FileWriter(out.write)
    for number, content in enumerate(kept):
        file.add(file_writer.key(b"%d" % number, None, encode(content)))  # type: ignore[arg-type]
    file.end()
    written = bytearray(out.getvalue())
    if not has_checksum:
        written[-8:] = bytes(8)
    at = data.draw(st.integers(0, len(written) - 9))
    written[at] ^= data.draw(st.integers(1, 255))
    path = tmp_path / "dump.rdb"
    path.write_bytes(written)
    status, output = redraft("import", path, "--dry-run")
    if status:
        assert status == 1
        assert output.startswith(f"redraft: {path}: ")
        assert output.count("\n") == 1
    else:
        assert not has_checksum or 5 <= at < 9, "damage that was not found"


@pytest.mark.slow
@given(noise=st.binary(max_size=50), at=st.integers(0, 200))
@examples
def test_a_corrupt_aof_is_rejected(tmp_path: Path, noise: bytes, at: int) -> None:
    written = b"".join(pack((b"SET", b"key:%d" % number, b"value")) for number in range(5))
    path = tmp_path / "appendonly.aof"
    path.write_bytes(written[:at] + noise + written[at:])
    status, output = redraft("import", path, "--dry-run")
    assert (status, output.startswith(f"redraft: {path}: at byte ")) in [(0, False), (1, True), (4, False)]
    assert (status == 4) == ("cannot be applied" in output)


@pytest.mark.parametrize(
    ("name", "text", "sentence"),
    [
        ("none.rdb", None, "none.rdb: No such file or directory"),
        ("a.manifest", "what is this", "not a valid AOF manifest"),
        ("a.manifest", "file 'gone.aof' seq 1 type i", "gone.aof: No such file or directory"),
        ("a.manifest", "", "a.manifest: the manifest names no file"),
        ("a.rdb", "hello", "a.rdb: at byte 0: malformed command"),
    ],
)
def test_an_invalid_source_is_reported(tmp_path: Path, name: str, text: str | None, sentence: str) -> None:
    if text is not None:
        (tmp_path / name).write_text(text)
    status, output = redraft("import", tmp_path / name, "--dry-run")
    assert (status, output.count("\n")) == (1, 1)
    assert sentence in output
    assert redraft("import", tmp_path / "missing" / "x", "--dry-run")[0] == 1


def test_an_invalid_url_is_a_usage_error() -> None:
    unused = f"127.0.0.1:{free_port()}"
    for source in (f"http://{unused}", "redis://127.0.0.1:x", f"redis://{unused}/x", f"redis://[{unused}"):
        assert redraft("import", source, "-a", unused)[0] == 2
    for words in (("a.rdb", "--exclude-type", "strings"), ("a.rdb", "--db", "x")):
        assert redraft("import", *words, "-a", unused)[0] == 2
    status, output = redraft("import", f"redis://{unused}", "-a", unused)
    assert (status, output.startswith("redraft: no node answers at 127.0.0.1")) == (3, True)


@pytest.mark.parametrize("names", [("appendonly.aof", "dump.rdb"), ("dump.rdb", "temp-7.rdb")])
def test_a_directory_with_several_sources_is_ambiguous(tmp_path: Path, names: tuple[str, ...]) -> None:
    for name in names:
        (tmp_path / name).write_bytes(b"")
    status, output = redraft("import", tmp_path, "--dry-run")
    assert (status, ", ".join(names) in output) == (1, True)
