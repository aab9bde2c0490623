"""Workers wait for jobs at members and gateways, and move elsewhere when theirs fails (`linearizability.jobs`).

The queues are two lists and a stream that is read with NOACK. The producer often pauses for longer than the bound, so
that a wait which has outlived its worker is first in line for the next job.

A stalled leader cannot tell who has failed meanwhile, so the history is timed by a clock that runs only with the Raft
ticks of the queues' leaders.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from linearizability.jobs import JobHistory, Push, UnknownPop
from linearizability.list_append import Outcome

from sim.machines.events import MS, SECOND
from sim.workloads.continuous_workload import ContinuousWorkload
from sim.workloads.scripted_client import Command, Script, ScriptedClient
from sim.workloads.transaction_round import REFUSALS
from support.processes import ReplyError

if TYPE_CHECKING:
    from sim.workloads.clients import Clients

NUMBER = 9_000
WORKERS = 4
LISTS = ("jobs:first", "jobs:second")
STREAM = "jobs:stream"
QUEUES = (*LISTS, STREAM)
BLOCK_SECONDS = 20
CLOCK_STEP_NS = 200 * MS
SLACK_NS = SECOND
"""For the delays of the network, and the steps of the clock."""
READ_STREAM = ("XREADGROUP", "GROUP", "workers", "worker", "COUNT", 1, "NOACK")


class JobQueues(ContinuousWorkload):
    """One producer and a few workers, for the whole run."""

    def __init__(self, clients: Clients) -> None:
        super().__init__(clients, NUMBER)
        self._history = JobHistory()
        self._now_ns = 0
        self._leader_ticks: dict[str, tuple[object, int]] = {}
        """For each queue, its leader's process and that one's tick count at the last step of the clock."""
        self._has_stream = False
        self._is_checked = False

    @property
    def waits(self) -> bool:
        """Whether the final check has yet to end."""
        return not self._is_checked

    def start(self) -> None:
        self._advance_clock(None)
        self._spawn(self._produce)
        for _ in range(WORKERS):
            self._spawn(self._consume)

    def _advance_clock(self, _: object) -> None:
        self._now_ns += min([self._running_ns(queue) for queue in QUEUES])
        if not self._is_checked:
            self._cluster.events.after(CLOCK_STEP_NS, self._advance_clock)

    def _running_ns(self, queue: str) -> int:
        """For how long a queue's leader has run since the last call."""
        leader = self._cluster.leader(self._cluster.group_of(queue))
        if leader is None or not leader.up:
            return 0
        ticks = leader.node.network.fencing.now
        earlier_node, earlier_ticks = self._leader_ticks.get(queue, (None, 0))
        self._leader_ticks[queue] = leader.node, ticks
        if earlier_node is not leader.node:
            return 0
        return min(CLOCK_STEP_NS, (ticks - earlier_ticks) * leader.node.settings.heartbeat_interval * MS)

    def _produce(self, client: ScriptedClient) -> Script:
        while not self._clients.stopped:
            yield self._random.randint(0, self._random.choice((100 * MS, SECOND, 8 * SECOND)))
            if self._cluster.events.now_ns >= self._clients.idle_until_ns and self._connect(client):
                yield from self._push(client) if self._has_stream else self._create_stream(client)
        while len(self.active) > 1:
            yield SECOND
        yield from self._drain_and_check(client)

    def _create_stream(self, client: ScriptedClient) -> Script:
        (reply,) = yield [("XGROUP", "CREATE", STREAM, "workers", 0, "MKSTREAM")]
        self._has_stream = str(reply).startswith("BUSYGROUP") or self._outcome(client, reply) is Outcome.DONE

    def _push(self, client: ScriptedClient) -> Script:
        queue, job, call_ns = self._random.choice(QUEUES), f"job{next(self._elements)}", self._now_ns
        (reply,) = yield [("XADD", queue, "*", "job", job) if queue == STREAM else ("LPUSH", queue, job)]
        if self._outcome(client, reply) is Outcome.DONE:
            self._history.pushes.append(Push(queue, job, call_ns, self._now_ns))

    def _consume(self, client: ScriptedClient) -> Script:
        random = self._random
        while not self._clients.stopped:
            yield random.randint(0, SECOND)
            if self._cluster.events.now_ns < self._clients.idle_until_ns or not self._connect(client):
                continue
            queues = random.choice((LISTS[:1], LISTS[1:], LISTS, (STREAM,) if self._has_stream else LISTS))
            if random.random() < 0.2:
                yield from self._pop(client, queues[:1], _immediate_pop(queues[0]))
                continue
            command = _blocking_pop(queues)
            self._cluster.events.after(SECOND, partial(self._check_health, client, command))
            yield from self._pop(client, queues, command)

    def _check_health(self, client: ScriptedClient, command: Command, _: object) -> None:
        """Close a waiting worker's connection if its node is silent or cut off, and rarely without a reason."""
        if not client.pending or client.pending[0] is not command:
            return
        machine = client.machine
        is_failing = machine.paused or any(machine.number in route for route in self._cluster.network.blocked)
        if self._random.random() < (0.5 if is_failing else 0.005) and _has_been_read(client):
            client.ended()
        else:
            self._cluster.events.after(SECOND, partial(self._check_health, client, command))

    def _pop(self, client: ScriptedClient, queues: tuple[str, ...], command: Command) -> Script:
        """Returns the outcome, and the job if there was one."""
        call_ns = self._now_ns
        (reply,) = yield [command]
        outcome = self._outcome(client, reply, REFUSALS)
        job = None if isinstance(reply, ReplyError) else _job_in(reply)
        if job is not None:
            self._history.deliveries[job].append(self._now_ns)
        elif outcome is Outcome.UNKNOWN:
            self._history.unknown_pops.append(UnknownPop(queues, call_ns, self._now_ns))
        return outcome, job

    def _drain_and_check(self, client: ScriptedClient) -> Script:
        for queue in QUEUES if self._has_stream else ():
            yield from self._until_done(client, partial(self._drain, queue))
        bound_ms = max(self._bound_ms(machine.node.settings) for machine in self._cluster.up())
        violations = self._history.violations(bound_ms * MS + SLACK_NS)
        self._require(not violations, "; ".join(violations))
        self._is_checked = True

    def _drain(self, queue: str, client: ScriptedClient) -> Script:
        while True:
            outcome, job = yield from self._pop(client, (queue,), _immediate_pop(queue))
            if job is None:
                return outcome

    @staticmethod
    def _bound_ms(settings: Any) -> int:
        """The bound that docs/reference/guarantees.md states."""
        return max(2 * settings.election_timeout, 1000)


def _has_been_read(client: ScriptedClient) -> bool:
    """Whether a client's node has read its blocking command. Like Redis, it would execute one that it reads later,
    even from a closed connection."""
    ends = client.machine.ends.values()
    return any(end.connection is client.connection and end.session.blocked is not None for end in ends)


def _blocking_pop(queues: tuple[str, ...]) -> Command:
    if queues == (STREAM,):
        return (*READ_STREAM, "BLOCK", BLOCK_SECONDS * 1000, "STREAMS", STREAM, ">")
    return ("BRPOP", *queues, BLOCK_SECONDS)


def _immediate_pop(queue: str) -> Command:
    return (*READ_STREAM, "STREAMS", STREAM, ">") if queue == STREAM else ("RPOP", queue)


def _job_in(reply: Any) -> str | None:
    """The job in a pop's reply, which is the last string in each of its forms."""
    while isinstance(reply, list):
        reply = reply[-1]
    return None if reply is None else reply.decode()
