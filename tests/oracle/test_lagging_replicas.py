"""Redis and Valkey replicas reach the source's data although every short deadline has passed when a write arrives.

The source's clock is years behind theirs. They hide what has expired, so their data is read from their RDB files.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest

from oracle.modules import load_options
from oracle.test_effects_against_redis import essence
from redraft.datatypes.probabilistic.rdb_forms.t_digest import TDigestContent
from redraft.datatypes.probabilistic.rdb_forms.top_k import TopKContent
from redraft.keyspace.replication import Effects, Needs
from redraft.rdb import file, file_writer, payload
from redraft.rdb.contents import Content, StreamContent
from redraft.rdb.formats import REDIS_7_0, REDIS_7_4, REDIS_8_8, VALKEY_9, Feature, Format
from redraft.resp.parser import Limits, RequestParser
from redraft.shard.entry import pack
from redraft.shard.redis_effects import for_redis
from redraft.testing import wait_until
from support.effects import contents_of, drain, record
from support.processes import Connection, RedisServer
from support.releases import server_program
from support.tries import tries
from support.world import World
from support.write_calls import MODULE_FIXTURES, documents, run_calls

RELEASES = {
    "8.8": ("redis8", REDIS_8_8),
    "8.8 by default": ("redis8", REDIS_7_4),
    "valkey": ("valkey9", VALKEY_9),
    "7.0": (None, REDIS_7_0),
}
GROUPS = sorted({document[b"group"].decode() for document in documents().values()} - {"json", *MODULE_FIXTURES})


def lasting(content: Content, rdb_format: Format) -> object:
    """A value without the idempotent ids of XADD and their count, which each server forgets by its own clock."""
    if isinstance(content, StreamContent):
        content = replace(content, producers=replace(content.producers, records={}, added=0))
    return essence(content, rdb_format)


class LaggingReplica:
    """A real server, whose master is a socket of the test."""

    def __init__(self, stack: ExitStack, directory: Path, program: str | None, rdb_format: Format, *more: str) -> None:
        self.rdb_format = rdb_format
        self._directory = directory
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.settimeout(30)
        options = "--replicaof", "127.0.0.1", str(listener.getsockname()[1]), "--dir", str(directory)
        server = RedisServer(directory, *options, "--repl-timeout", "3600", *more, program=program)
        stack.callback(server.stop)
        self._client = stack.enter_context(closing(Connection(server.port)))
        self._link = stack.enter_context(listener.accept()[0])
        self._link.settimeout(30)
        self._requests = self._read_requests()
        while next(self._requests)[0] != b"PSYNC":
            self._link.sendall(b"+OK\r\n")
        empty = bytearray()
        file_writer.FileWriter(empty.extend).end()
        self._link.sendall(b"+FULLRESYNC %s 0\r\n$%d\r\n%s" % (b"a" * 40, len(empty), empty))
        wait_until(lambda: b"master_link_status:up" in self._client("INFO", "replication"))
        self._offset = 0

    def _read_requests(self) -> Iterator[list[bytes]]:
        parser = RequestParser(Limits(4096, 4096))
        while data := self._link.recv(4096):
            yield from filter(None, parser.feed(data))

    def apply(self, commands: bytes) -> None:
        """Send a batch, and wait until it has been executed."""
        batch = pack((b"MULTI",)) + commands + pack((b"EXEC",))
        question = pack((b"REPLCONF", b"GETACK", b"*"))
        self._link.sendall(batch + question)
        while int(next(self._requests)[2]) < self._offset + len(batch):
            pass
        self._offset += len(batch + question)
        assert b"unexpected_error_replies:0" in self._client("INFO", "stats"), commands

    def contents(self) -> dict[tuple[bytes, bytes], object]:
        """`saved`, with the `lasting` part of each value."""
        saved = self.saved()
        return {key: (lasting(content, self.rdb_format), deadline_ms) for key, (content, deadline_ms) in saved.items()}

    def saved(self) -> dict[tuple[bytes, bytes], tuple[Content, int | None]]:
        """All keys with their deadlines, even expired ones."""
        assert self._client("SAVE") == b"OK"
        found, database = {}, b"0"
        with (self._directory / "dump.rdb").open("rb") as saved:
            reader = file.FileReader(saved.read)
            for item in reader.records():
                if isinstance(item, file.Database):
                    database = b"%d" % item[0]
                elif isinstance(item, file.Key):
                    content = payload.load(payload.seal(item.body, reader.version))
                    found[database, item.name] = content, item.deadline_ms
        return found


@pytest.fixture(scope="module", params=RELEASES)
def replica(request, tmp_path_factory) -> Iterator[LaggingReplica]:
    release, rdb_format = RELEASES[request.param]
    with ExitStack() as stack:
        yield LaggingReplica(stack, tmp_path_factory.mktemp("replica"), release and server_program(release), rdb_format)


def check(source: World, recorded: list[Effects], replica: LaggingReplica, step: object) -> None:
    needs_translation = any(effects.needs & Needs.TRANSLATION for effects in recorded)
    commands = drain(recorded)
    replica.apply(for_redis(commands, replica.rdb_format) if needs_translation else commands)
    expected = {
        key: (lasting(content, replica.rdb_format), deadline_ms)
        for key, (content, deadline_ms) in contents_of(source).items()
    }
    assert replica.contents() == expected, (step, commands)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(1)))
@pytest.mark.parametrize("group", GROUPS)
def test_every_write_has_the_same_result(replica, group, seed):
    source = World(active_expire="no", stream_node_max_entries=2)
    recorded, has_field_ttls = record(source), Feature.FIELD_TTLS in replica.rdb_format.features
    for name, document in documents().items():
        if document[b"group"].decode() == group and (has_field_ttls or group != "hash"):
            for step in run_calls(source, name, seed, rounds=1, with_json=False, with_field_ttls=has_field_ttls):
                if recorded:
                    check(source, recorded, replica, step)


@pytest.mark.slow
@pytest.mark.parametrize("group", ["bf", "cf", "cms", "timeseries"])
def test_a_replica_with_the_modules_has_the_same_filters(tmp_path, group):
    with ExitStack() as stack:
        replica = LaggingReplica(stack, tmp_path, server_program("redis8"), REDIS_8_8, *load_options())
        test_every_write_has_the_same_result(replica, group, seed=0)


@pytest.mark.slow
@pytest.mark.parametrize("group", ["topk", "tdigest"])
def test_a_replica_with_the_modules_accepts_the_writes_of_other_sketches(tmp_path, group):
    """Their estimates may differ from the source's. Their parameters and a digest's exact figures may not."""

    def exact_fields(contents):
        names = "k", "width", "depth", "decay", "compression", "minimum", "maximum", "weight"
        return {
            key: ([getattr(content.value.header, name, None) for name in names], deadline_ms)
            for key, (content, deadline_ms) in contents.items()
            if isinstance(content, TopKContent | TDigestContent)
        }

    with ExitStack() as stack:
        replica = LaggingReplica(stack, tmp_path, server_program("redis8"), REDIS_8_8, *load_options())
        source = World(active_expire="no")
        recorded, steps = record(source), 0
        for name in [name for name, document in documents().items() if document[b"group"].decode() == group]:
            for step in run_calls(source, name, 0, rounds=1, with_json=False, with_field_ttls=True):
                if recorded:
                    replica.apply(for_redis(drain(recorded), REDIS_8_8))
                    assert exact_fields(replica.saved()) == exact_fields(contents_of(source)), step
                    steps += 1
        assert steps > 10


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize(
    "lines",
    [
        "HPERSIST h FIELDS 1 a",
        "HGETEX h PERSIST FIELDS 2 a b",
        "HPEXPIRE h 9 FIELDS 1 a; HINCRBY h a 1; HINCRBYFLOAT h a 0.5; HSETEX h KEEPTTL FIELDS 1 a x; HSET h a y",
        "HPEXPIRE h 9 FIELDS 1 b; HSETNX h c 1; HDEL h c; HPERSIST h FIELDS 2 a b",
        "HPEXPIRE h 9 FIELDS 1 b; RENAME h i; COPY i j; MOVE j 1; HPERSIST i FIELDS 1 a",
        "PEXPIRE h 5; RENAME h i; PERSIST i; HPERSIST i FIELDS 1 a",
    ],
)
def test_a_field_outlasts_a_deadline_that_was_removed_or_extended(replica, lines):
    if Feature.FIELD_TTLS not in replica.rdb_format.features:
        pytest.skip("this release has no field TTLs")
    source = World()
    recorded, client = record(source), source.connect()
    for line in ("FLUSHALL", "HSET h a 1 b 2", "HPEXPIRE h 5 FIELDS 1 a", *lines.split("; ")):
        assert not isinstance(client(line), Exception)
        check(source, recorded, replica, line)
