"""A PSYNC client that keeps a copy of one cluster, whatever its role, and reconnects to any of its nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator
from contextlib import AbstractContextManager, nullcontext
from io import BytesIO
from typing import Any

from redraft.commands.context import Context
from redraft.commands.links import needs_links
from redraft.datatypes.all import TABLE
from redraft.errors import CommandError
from redraft.keyspace.keyspace import Keyspace
from redraft.rdb import file, payload
from redraft.shard.entry import pack
from redraft.shard.invocation import invoke
from sim.checkers.invariants import require
from sim.machines.clocks import START_MS
from sim.machines.events import MS, SECOND
from sim.machines.wires import CLIENTS, Connection
from sim.standby.accounts import EMPTY, READS, Accounts
from sim.standby.links import REFUSE, Links
from sim.standby.region import Contents, Region
from sim.workloads.any_commands import DATABASES
from sim.workloads.clients import as_word

POLL_NS, TIMEOUT_NS = 2 * SECOND, 15 * SECOND
DROP_SHARE = 0.04
"""The probability that a connection ends within a chunk of input."""

Parser = Generator[None, None, Any]
"""Yields when it needs more input."""


class _DirectCalls:
    """Implements `LinkedCalls` for a keyspace that has all keys, so that the follower computes its own compactions."""

    is_predicting = False

    def __init__(self, context: Context) -> None:
        self._context = context

    def call(self, argv: list[bytes]) -> Any:
        return invoke(self._context, TABLE.lookup_logged(argv), argv)

    def all_or_nothing(self) -> AbstractContextManager[None]:
        return nullcontext()  # any error fails the run


class Follower:
    """Like Redis, it applies only whole transactions, and expires nothing. It ignores functions."""

    def __init__(self, region: Region, links: Links, accounts: Accounts, counts: Counter[str]) -> None:
        self.region, self._links, self._accounts, self._counts = region, links, accounts, counts
        self._cluster, self._random = region.cluster, region.cluster.random("follower")
        self._context, self._state = Context(Keyspace(DATABASES)), EMPTY
        self._id, self._offset = b"?", -2
        self._connection: Connection | None = None
        self._parser: Parser
        self._input, self._consumed, self._heard_ns, self._is_online = bytearray(), 0, 0, False

    def start(self) -> None:
        """Connect, acknowledge or time out, now and periodically."""
        events, machines = self._cluster.events, self._cluster.serving()
        events.after(self._random.randint(MS, POLL_NS), lambda _: self.start())
        if self._links.has(self._cluster, REFUSE) or (self._connection and events.now_ns > self._heard_ns + TIMEOUT_NS):
            self.ended()
        elif self._is_online:
            self._send("REPLCONF", "ACK", self._offset)
        elif self._connection is None and machines:
            self._connection = self._random.choice(machines).accept(CLIENTS, self)
            self._input, self._heard_ns, self._parser = bytearray(), events.now_ns, self._follow()
            next(self._parser)

    def arrived(self, data: bytes) -> None:
        """Handle received bytes."""
        drops = not self._links.is_calm and self._random.random() < DROP_SHARE
        self._input += data[: self._random.randint(0, len(data))] if drops else data
        self._heard_ns = self._cluster.events.now_ns
        if next(self._parser, True) or drops:
            self.ended()

    def ended(self) -> None:
        """Handle the loss of the connection."""
        if self._connection is not None:
            self._connection.close(near=True)
        self._connection, self._is_online = None, False

    def contents(self) -> Contents:
        """Its keys."""
        return {
            (label, key): (self.region.comparable(value), database.deadline(key))
            for label, database in self._context.keyspace.by_label().items()
            for key in [*database.keys_from(b"")]
            if (value := database.peek(key)) is not None
        }

    def _send(self, *words: object) -> None:
        assert self._connection is not None
        self._connection.send(near=True, data=pack(tuple(map(as_word, words))))

    def _take(self, size: int) -> Parser:
        while len(self._input) < size:
            yield
        data, self._consumed = bytes(self._input[:size]), self._consumed + size
        del self._input[:size]
        return data

    def _until(self, end: bytes = b"\r\n") -> Parser:
        while (at := self._input.find(end)) < 0:
            yield
        return (yield from self._take(at + len(end)))[:at].lstrip(b"\n")

    def _command(self) -> Parser:
        argv = []
        for _ in range(int((yield from self._until())[1:])):
            size = int((yield from self._until())[1:])
            argv.append((yield from self._take(size + 2))[:size])
        return argv

    def _follow(self) -> Parser:
        self._send("REPLCONF", "capa", "psync2", "capa", "redraft", *self._random.choice(((), ("capa", "eof"))))
        if (yield from self._until()) != b"+OK":
            return
        self._send("PSYNC", self._id, self._offset + 1)
        reply = yield from self._until()
        self._cluster.note_event(None, f"the follower at offset {self._offset} got {reply}")
        match reply.split():
            case [b"+FULLRESYNC", new_id, offset]:
                size = yield from self._until()
                self._load((yield from self._until(size[5:]) if size[1:4] == b"EOF" else self._take(int(size[1:]))))
                self._offset = int(offset)
                self._counts["PSYNC copies"] += 1
            case [b"+CONTINUE", new_id]:
                self._counts["PSYNC resumptions"] += 1
            case _:
                require(reply.startswith((b"-NOMASTERLINK", b"-LOADING", b"-BUSY")), f"PSYNC got {reply}")
                return
        self._id, self._is_online = new_id, True
        while True:
            self._consumed, calls = 0, []
            if (argv := (yield from self._command())) == [b"MULTI"]:
                while (argv := (yield from self._command())) != [b"EXEC"]:
                    calls.append(argv)
                self._apply(calls)
            require(argv[0] in (b"EXEC", b"PING", b"REPLCONF"), f"the follower got {argv} outside a transaction")
            self._offset += self._consumed

    def _load(self, snapshot: bytes) -> None:
        self._context, reader, calls = Context(Keyspace(DATABASES)), file.FileReader(BytesIO(snapshot).read), []
        for each in reader.records():
            if isinstance(each, file.Database):
                calls.append([b"SELECT", b"%d" % each.number])
            elif isinstance(each, file.Key):
                dump = payload.seal(each.body, reader.version)
                calls.append([b"RESTORE", each.name, b"%d" % (each.deadline_ms or 0), dump, b"ABSTTL"])
        self._apply(calls)

    def _apply(self, calls: list[list[bytes]]) -> None:
        context = self._context
        context.begin(START_MS + self._cluster.events.now_ns // MS, self._random.getrandbits(32))
        with context.applying_effects():
            for argv in calls:
                if argv[0] == b"SELECT":
                    context.select(int(argv[1]))
                elif argv[0] != b"FUNCTION":
                    self._execute(argv)
        selected = context.database
        context.select(0)
        replies = [self._execute([*map(as_word, each)]) for each in READS]
        context.select(selected)
        self._state = self._accounts.check("the follower", replies, self._state)
        self._counts["PSYNC states"] += 1

    def _execute(self, argv: list[bytes]) -> Any:
        calls = _DirectCalls(self._context)
        if needs_links(reply := calls.call(argv)):
            links = TABLE.lookup_logged(argv).links
            assert links is not None
            assert links.follow is not None
            reply = links.follow(calls, argv)
        assert not isinstance(reply, CommandError), f"{argv} fails at the follower: {reply}"
        return reply
