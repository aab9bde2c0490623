"""Speculative execution for a shard without a local replica.

A script cannot wait for the network. So its calls are answered from the last probe as long as they repeat that probe's
calls, and by predictions after that. A prediction only decides what the next probe contains; it never reaches a client.
"""

from __future__ import annotations

from collections import defaultdict, deque
from typing import Any

from redraft.commands.command import Reply
from redraft.commands.table import CommandTable
from redraft.commands.tally import Lookups
from redraft.ids import GroupId
from redraft.keyspace.waiters import DbKey
from redraft.node.transactions.shadow_keys import UNKNOWN, ShadowKeys
from redraft.node.transport.probe_messages import Call, Probe, Probed
from redraft.resp.budget import SMALL_REPLY_BYTES, reply_bytes
from redraft.resp.portable import from_portable
from redraft.shard.trial import END_OF_UNIT

MAX_REMEMBERED = 4096
PROBES_WITHOUT_COPIES = 3
"""Most scripts need no more probes than this. For the others, small keys are copied to improve the predictions."""


class ReplyHistory:
    """Recent small replies by command and key, and by command. Applications tend to get similar ones again."""

    def __init__(self) -> None:
        self._replies: dict[tuple[bytes, ...], Any] = {}

    def record(self, argv: list[bytes], portable: Any) -> None:
        """Remember a probed reply."""
        if len(self._replies) >= MAX_REMEMBERED:
            self._replies.clear()
        if reply_bytes([argv[:2], portable], is_regular=False) <= 4 * SMALL_REPLY_BYTES:
            self._replies[tuple(argv[:2])] = self._replies[argv[0],] = portable

    def predict(self, argv: list[bytes]) -> Any:
        """A plausible reply."""
        return self._replies.get(tuple(argv[:2]), self._replies.get((argv[0],)))


class RemoteShard:
    """Stands in for a `Trial` over the runs of one attempt."""

    def __init__(self, table: CommandTable, history: ReplyHistory, time_ms: int, seed: int, level: int) -> None:
        self._level = level
        self._table = table
        self._time_ms = time_ms
        self._seed = seed
        self._probes = 0
        self._records: dict[DbKey, bytes] = {}
        self._history = history
        self._probed: list[Call] = []
        self._results: list[tuple[Any, bool]] = []
        self._durations_ns: list[int] = []
        self._omitted: set[int] = set()
        self._lookups: dict[int, Lookups] = {}
        self.begin_run()

    def begin_run(self) -> None:
        """Start again from the first call."""
        self.calls: list[Call] = []
        self.predictions = 0
        self._shadow: ShadowKeys | None = None
        self._later: dict[tuple[bytes, ...], deque[Any]] | None = None
        """The unused replies of the last probe, once this run has diverged from it."""

    def restart(self, time_ms: int) -> None:
        """Change the transaction's time. Earlier results then count only as predictions."""
        self._time_ms, self._probed, self._results = time_ms, [], []

    @property
    def needs_probe(self) -> bool:
        """Whether the next round of probes must include this shard."""
        return self.predictions > 0

    @property
    def may_predict(self) -> bool:
        """Whether the run may go on. The limit ends loops that only a real reply would end."""
        return self.predictions <= 256 + 2 * len(self._probed)

    def call(self, database: int, argv: list[bytes]) -> tuple[Reply, bool]:
        """Like `Trial.call`."""
        position = len(self.calls)
        self.calls.append((database, argv))
        if self._later is None:
            if position < len(self._probed) and self._probed[position] == (database, argv):
                portable, is_logged = self._results[position]
                return from_portable(portable), is_logged
            self._later = defaultdict(deque)
            for (_, probed), (portable, _) in zip(self._probed[position:], self._results[position:], strict=True):
                self._later[tuple(probed)].append(portable)
            if self._records:
                self._shadow = ShadowKeys(self._table, self._records, self._time_ms, self._seed)
                for earlier in self.calls[:position]:
                    self._shadow.call(*earlier)
        if argv is END_OF_UNIT:
            return None, False
        self.predictions += 1
        if self._shadow is not None and (reply := self._shadow.call(database, argv)) is not UNKNOWN:
            return reply, False
        same = self._later.get(tuple(argv))
        return from_portable(same.popleft() if same else self._history.predict(argv)), False

    def last_call(self) -> tuple[int, bool]:
        """How long the last call took at the leader, and whether its reply was omitted. It must not be predicted."""
        position = len(self.calls) - 1
        return self._durations_ns[position], position in self._omitted

    def last_lookups(self) -> Lookups:
        """Like `Trial.last_lookups`."""
        return self._lookups.get(len(self.calls) - 1, (0, 0, None))

    def next_probe(self, group: GroupId, ticket: int) -> Probe:
        """The request for the real results of the last run's calls."""
        self._probes += 1
        return Probe(
            group, ticket, self._time_ms, self._seed, self.calls, self._probes > PROBES_WITHOUT_COPIES, self._level
        )

    def on_probed(self, probed: Probed) -> None:
        """Take the real results of the last run's calls."""
        results, self._durations_ns, self._omitted = probed.results, probed.durations_ns, probed.omitted
        self._probed, self._results, self._records = self.calls, results, probed.records
        self._lookups = probed.lookups
        for (_, argv), (portable, _) in zip(self.calls, results, strict=True):
            self._history.record(argv, portable)

    def close(self) -> None:
        """Do nothing: the leader rolls back each probe."""
