"""Bursts of Redis 8 commands on one data type, which build up more state than the scattered calls of `streams`.

The invariants compare the replicas after each entry, and report internal errors.
"""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING

from oracle import newer_stream_commands, timeseries_commands
from sim.workloads.any_commands import REDIS_8_FAMILIES, any_command
from sim.workloads.clients import CALL
from sim.workloads.continuous_workload import ContinuousWorkload
from sim.workloads.scripted_client import Command, Script, ScriptedClient
from sim.workloads.transaction_round import in_multi

if TYPE_CHECKING:
    from sim.workloads.clients import Clients

ROUND_NUMBER = 1_000_002
STREAM_SETUP_INTERVAL = 5
"""The number of bursts after which the streams are rebuilt, since the commands use up their known ids."""


class CommandBursts(ContinuousWorkload):
    """Sends each burst as a pipeline, a transaction or scripts."""

    def __init__(self, clients: Clients) -> None:
        super().__init__(clients, ROUND_NUMBER)
        self._stream_bursts = count()

    def _operation(self, client: ScriptedClient) -> Script:
        random = self._random
        family = random.choice(REDIS_8_FAMILIES)
        if family is newer_stream_commands.command and next(self._stream_bursts) % STREAM_SETUP_INTERVAL == 0:
            yield [("DEL", *newer_stream_commands.STREAMS), *newer_stream_commands.SETUP]
        if family is timeseries_commands.with_long_buckets:
            yield [*timeseries_commands.LONG_BUCKETS_SETUP]
        commands: list[Command] = [any_command(random, [family]) for _ in range(random.randint(1, 8))]
        scripts: list[Command] = [("EVAL", CALL, 0, *each) for each in commands]
        yield random.choice((commands, commands, in_multi(commands), scripts))
