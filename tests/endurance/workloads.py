"""The applications. Each keeps a constant amount of data, and a model with which it checks every reply.

`fill` loads the initial data. Each function of `steps` is then called repeatedly by a thread of its own. `verify`
compares all data with the model once these have stopped. No key has a hash tag, so multi-key requests span shards.
"""

from __future__ import annotations

import hashlib
import json
import time
from collections import Counter, defaultdict
from functools import partial
from itertools import count

from linearizability import list_append
from linearizability.history import NEVER_NS
from linearizability.list_append import Append, Outcome, Read, Transaction

from endurance.session import Session, once

PAYLOAD_BYTES = 4096


def payload(*identity: object) -> bytes:
    """Incompressible bytes."""
    return hashlib.shake_128(repr(identity).encode()).digest(PAYLOAD_BYTES)


def batches(numbers: range, size: int = 200) -> list[range]:
    return [numbers[start : start + size] for start in range(0, len(numbers), size)]


class Workload:
    PINS_CONNECTIONS = False
    """Whether each session returns to one node. Idle ones would otherwise collect at those that are never killed."""

    def fill(self, session: Session) -> None:
        """Most start empty."""


class Values(Workload):
    """Uniform reads and overwrites of strings, most of which are cold."""

    def __init__(self, size_bytes: int) -> None:
        self._versions = [0] * (size_bytes // PAYLOAD_BYTES)
        self._numbers = range(len(self._versions))
        self._unacknowledged: defaultdict[int, list[int]] = defaultdict(list)
        self._next_version = count(1)
        self.steps = [self._step]

    def fill(self, session: Session) -> None:
        for batch in batches(self._numbers):
            session("MSET", *(word for each in batch for word in (f"app:value:{each}", payload(each, 0))))

    def _step(self, session: Session) -> None:
        numbers, version = session.random.sample(self._numbers, 16), next(self._next_version)
        self._check(session, numbers)
        outcome, _ = session.attempt(*(["SET", f"app:value:{each}", payload(each, version)] for each in numbers))
        for each in numbers:
            if outcome is Outcome.DONE:
                self._versions[each] = version
            else:
                self._unacknowledged[each].append(version)

    def _check(self, session: Session, numbers: range | list[int]) -> None:
        for each, value in zip(numbers, session("MGET", *(f"app:value:{each}" for each in numbers)), strict=True):
            versions = [self._versions[each], *self._unacknowledged.get(each, ())]
            assert any(value == payload(each, version) for version in versions), f"value {each} is wrong"

    def verify(self, session: Session) -> None:
        for batch in batches(self._numbers):
            self._check(session, batch)


class Jobs(Workload):
    """A reliable queue with a thousand blocked workers. Each job must finish exactly once."""

    PINS_CONNECTIONS = True
    WAITING, ACTIVE = "app:waiting", tuple(f"app:active:{each}" for each in range(1000))
    BLOCK_SECONDS = 120, 480
    MAX_BACKOFF_SECONDS = 16
    """Without a backoff, the TLS handshakes of a sick node's workers take the CPU that all nodes share."""
    ADD = "redis.call('HSET', 'app:job:' .. ARGV[1], 'data', ARGV[2]) return redis.call('LPUSH', KEYS[1], ARGV[1])"
    FINISH = """local id = redis.call('RPOP', KEYS[1])
        if not id then return false end
        local data = redis.call('HGET', 'app:job:' .. id, 'data')
        redis.call('DEL', 'app:job:' .. id)
        return {id, data}"""

    def __init__(self) -> None:
        self._added = 0
        self._finished: list[int] = []
        self._failures: Counter[str] = Counter()
        """How many BLMOVEs to each list have failed in a row. The last one may still take a job."""
        self.steps = [self._add, *(partial(self._work, active) for active in self.ACTIVE)]

    def _add(self, session: Session) -> None:
        backlog = session.once("EVAL", self.ADD, 1, self.WAITING, self._added, payload(self._added)[:200])
        self._added += 1
        assert backlog < 1000, "the workers get no jobs"

    def _work(self, active: str, session: Session) -> None:
        seconds = session.random.randint(*self.BLOCK_SECONDS)
        _, replies = session.attempt(["BLMOVE", self.WAITING, active, "RIGHT", "LEFT", seconds], blocks_seconds=seconds)
        if replies == [None] and not self._failures[active]:
            return
        failures = self._failures[active] = 0 if replies else self._failures[active] + 1
        if failures > 1:
            time.sleep(session.random.uniform(0, min(2**failures, self.MAX_BACKOFF_SECONDS)))
        while job := session.once("EVAL", self.FINISH, 1, active):
            assert job[1] == payload(int(job[0]))[:200], f"job {job[0]} has lost its data"
            self._finished.append(int(job[0]))

    def verify(self, session: Session) -> None:
        lists = session.pipeline(*(["LRANGE", key, 0, -1] for key in (self.WAITING, *self.ACTIVE)))
        queued = [int(each) for jobs in lists for each in jobs]
        assert sorted(queued + self._finished) == list(range(self._added)), "jobs were lost or duplicated"


class Transfers(Workload):
    """Concurrent transfers between accounts. Every read must see the same total, and no overdraft."""

    ACCOUNTS, OPENING = tuple(f"app:account:{each}" for each in range(24)), 200
    TRANSFER = """if tonumber(redis.call('GET', KEYS[1])) < tonumber(ARGV[1]) then return 0 end
        redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[2], ARGV[1]) return 1"""

    def __init__(self) -> None:
        self._ledger: list[tuple[str, str, int]] = []
        self.steps = [self._transfer, self._transfer, self.audit]

    def fill(self, session: Session) -> None:
        session.pipeline(*(["SET", each, self.OPENING, "NX"] for each in self.ACCOUNTS))

    def _transfer(self, session: Session) -> None:
        transfer = (*session.random.sample(self.ACCOUNTS, 2), session.random.randint(1, 100))
        if session.once("EVAL", self.TRANSFER, 2, *transfer):
            self._ledger.append(transfer)

    def audit(self, session: Session) -> list[int]:
        balances = list(map(int, session("MGET", *self.ACCOUNTS)))
        assert sum(balances) == self.OPENING * len(balances), f"a partial transfer is visible: {balances}"
        assert min(balances) >= 0, f"an account is overdrawn: {balances}"
        return balances

    def verify(self, session: Session) -> None:
        expected = dict.fromkeys(self.ACCOUNTS, self.OPENING)
        for source, target, amount in self._ledger:
            expected[source] -= amount
            expected[target] += amount
        assert self.audit(session) == list(expected.values()), "transfers were lost or duplicated"


class Transactions(Workload):
    """MULTI blocks that append to lists and read them, without retries. The history must be strictly serializable."""

    LISTS, GENERATION_SECONDS, KEPT_GENERATIONS = 5, 10, 6

    def __init__(self) -> None:
        self._history: list[Transaction] = []
        self._next_element = count()
        self._oldest = self._generation()
        self.steps = [partial(self._transact, 1), partial(self._transact, 2), self._retire]

    def _generation(self) -> int:
        return int(time.monotonic() / self.GENERATION_SECONDS)

    def _keys(self, generation: int) -> list[str]:
        return [f"app:list:{generation}:{each}" for each in range(self.LISTS)]

    def _transact(self, client: int, session: Session) -> None:
        keys = session.random.choices(self._keys(self._generation()), k=session.random.randint(1, 4))
        steps = [session.random.choice([Append(key, next(self._next_element)), Read(key, None)]) for key in keys]
        commands = [["RPUSH", *each] if isinstance(each, Append) else ["LRANGE", each.key, 0, -1] for each in steps]
        call_ns = time.monotonic_ns()
        outcome, replies = session.attempt(["MULTI"], *commands, ["EXEC"])
        return_ns = NEVER_NS if outcome is Outcome.UNKNOWN else time.monotonic_ns()
        for at, reply in enumerate(replies[-1] if replies else ()):
            if isinstance(steps[at], Read):
                steps[at] = Read(steps[at].key, tuple(map(int, reply)))
        self._history.append(Transaction(client, call_ns, return_ns, outcome, tuple(steps)))

    def _read_all(self, session: Session, generation: int) -> None:
        for key in self._keys(generation):
            call_ns = time.monotonic_ns()
            read = Read(key, tuple(map(int, session("LRANGE", key, 0, -1))))
            self._history.append(Transaction(0, call_ns, time.monotonic_ns(), Outcome.DONE, (read,)))

    def _retire(self, session: Session) -> None:
        if self._oldest + self.KEPT_GENERATIONS < self._generation():
            self._read_all(session, self._oldest)
            session("DEL", *self._keys(self._oldest))
            self._oldest += 1

    def verify(self, session: Session) -> None:
        for generation in range(self._oldest, self._generation() + 1):
            self._read_all(session, generation)
        anomalies = [each.show() for each in list_append.check(self._history)]
        assert not anomalies, "\n".join(anomalies)


class Stream(Workload):
    """A capped stream with a consumer group, which must get every entry in order."""

    KEY = "app:events"

    def __init__(self, size_bytes: int) -> None:
        self._length = self._consumed = size_bytes // PAYLOAD_BYTES
        self._last = 0
        self.steps = [self._produce, self._consume]

    def fill(self, session: Session) -> None:
        for batch in batches(range(self._length)):
            self._add(session, len(batch))
        session.once("XGROUP", "CREATE", self.KEY, "group", "$")

    def _add(self, session: Session, entries: int) -> None:
        numbers = range(self._last + 1, self._last + entries + 1)
        adds = [once("XADD", self.KEY, "MAXLEN", self._length, each, "data", payload(each)) for each in numbers]
        session.pipeline(["MULTI"], *adds, ["EXEC"])
        self._last += entries

    def _produce(self, session: Session) -> None:
        self._add(session, 4)
        number = self._last - session.random.randrange(self._length)
        self._check(session("XRANGE", self.KEY, number, number), range(number, number + 1))

    def _consume(self, session: Session) -> None:
        read = ["XREADGROUP", "GROUP", "group", "worker", "COUNT", 50, "STREAMS", self.KEY]
        pending = session.pipeline([*read, ">"], [*read, 0])[1][self.KEY.encode()]
        self._check(pending, numbers := range(self._consumed + 1, self._consumed + len(pending) + 1))
        if pending:
            session("XACK", self.KEY, "group", *numbers)
            self._consumed += len(pending)

    @staticmethod
    def _check(entries: list[object], numbers: range) -> None:
        assert entries == [[b"%d-0" % each, [b"data", payload(each)]] for each in numbers], f"wrong entries: {numbers}"

    def verify(self, session: Session) -> None:
        for _ in range(self._consumed, self._last + 1, 50):
            self._consume(session)
        assert self._consumed == self._last, "the group has missed entries"
        assert session("XLEN", self.KEY) == self._length
        for batch in batches(range(self._last - self._length + 1, self._last + 1)):
            self._check(session("XRANGE", self.KEY, batch[0], batch[-1]), batch)


class Searches(Workload):
    """Moves indexed documents between topics. The next search must see the move."""

    DOCUMENTS, TOPICS = 10_000, 500

    def __init__(self) -> None:
        self._topics = [each % self.TOPICS for each in range(self.DOCUMENTS)]
        self.steps = [self._step]

    def _write(self, number: int) -> list[object]:
        document = {"topic": f"t{self._topics[number]}", "number": number, "text": f"edited at w{time.time_ns()}"}
        return once("JSON.SET", f"app:document:{number}", "$", json.dumps(document))

    def fill(self, session: Session) -> None:
        schema = "$.topic AS topic TAG $.number AS number NUMERIC $.text AS text TEXT"
        session("FT.CREATE", "documents", "ON", "JSON", "PREFIX", 1, "app:document:", "SCHEMA", *schema.split())
        for batch in batches(range(self.DOCUMENTS)):
            session.pipeline(["MULTI"], *map(self._write, batch), ["EXEC"])

    def _step(self, session: Session) -> None:
        number = session.random.randrange(self.DOCUMENTS)
        old, self._topics[number] = self._topics[number], session.random.randrange(self.TOPICS)
        session(*self._write(number))
        self._check(session, {old, self._topics[number]})

    def _check(self, session: Session, topics: set[int]) -> None:
        query = "edit @topic:{" + "|".join(f"t{each}" for each in topics) + "}"
        reply = session("FT.SEARCH", "documents", query, "NOCONTENT", "SORTBY", "number", "LIMIT", 0, 1000)
        expected = [b"app:document:%d" % number for number, topic in enumerate(self._topics) if topic in topics]
        assert [each[b"id"] for each in reply[b"results"]] == expected, f"wrong results for {query}"

    def verify(self, session: Session) -> None:
        for batch in batches(range(self.TOPICS), 10):
            self._check(session, set(batch))
