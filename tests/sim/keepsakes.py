"""Keys that are written once, as a move begins, and that the destination's leader often does not have in the source.

Other clients write their keys again and again, so a move brings those as changes, whatever became of their first copy.
A *keepsake* is brought once. Meanwhile the destination's leader often gets no entries of the source: then it cannot
make the keys that were left out of a bulk (a *miss*, see `node.migration.payload_elision`), and the move must bring
them again. When the slots are given, each keepsake whose write was acknowledged must be there.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from redraft.slots import in_ranges
from sim.asking import Asking
from sim.events import MS, SECOND
from sim.hoards import name_in
from sim.invariants import require
from sim.switches import is_had
from support.processes import ReplyError

if TYPE_CHECKING:
    from redraft.cluster.slot_moves import SlotMove
    from sim.chaos import Chaos
    from sim.clients import Clients

FEW = 4
"""Keepsakes of one move."""
LAGGING = 0.5
"""In how many moves the destination's leader gets no entries of the source."""
LONGEST_LAG_NS = SECOND
VALUE = "kept"


class Keepsakes:
    """Those of one run."""

    def __init__(self, clients: Clients, chaos: Chaos) -> None:
        self._clients, self._cluster, self._chaos = clients, clients.cluster, chaos
        self._random = clients.cluster.random("keepsakes")
        self._written: dict[int, list[str]] = {}
        """The keepsakes that were acknowledged and are not taken back yet, by the number of their move."""
        self._names: set[str] = set()
        self._stopped = False

    def start(self) -> None:
        """Begin."""
        self._cluster.on_each_move.append(self._hear)

    def stop(self) -> None:
        """Write no more, and take no more back."""
        self._stopped = True

    def _hear(self, word: bytes, number: int, is_logged: bool) -> None:
        if word == b"RECEIVE":
            self._cluster.events.after(0, self._maybe_write, number)
        elif word == b"GIVE":
            self._cluster.events.after(self._random.randint(0, 300 * MS), self._take_back, number)

    def _is_idle(self) -> bool:
        return self._stopped or self._cluster.events.now_ns < self._clients.silent_until_ns

    def _maybe_write(self, number: int) -> None:
        cluster = self._cluster
        tables = [machine.node.config.table for machine in cluster.up()]
        move = next((table.moves[number] for table in tables if number in table.moves), None)
        if self._is_idle() or move is None or number in self._written:
            return
        leader = cluster.leader(move.source)
        if leader is None or not leader.running:
            return
        self._written[number] = []
        self._maybe_lag(move)
        for _ in range(FEW):
            key = name_in("keepsake", in_ranges(move.slots), self._random)
            if key not in self._names:  # one slot has few enough names for one to be drawn twice
                self._names.add(key)
                Asking(cluster, leader, ("SET", key, VALUE), partial(self._on_written, number, key))

    def _on_written(self, number: int, key: str, reply: Any) -> None:
        if not isinstance(reply, ReplyError):
            self._written[number].append(key)

    def _maybe_lag(self, move: SlotMove) -> None:
        """Have the destination's leader get no entries of the source for a moment."""
        cluster, machine = self._cluster, self._cluster.leader(move.to)
        is_wanted = is_had("move", is_drawn=True) and self._random.random() < LAGGING
        if not is_wanted or machine is None or cluster.stays_whole or self._chaos.only_loads or cluster.lagging:
            return
        lagging = cluster.lagging = (move.source, machine.id)

        def end(_: object) -> None:
            if cluster.lagging == lagging:
                cluster.lagging = None

        cluster.events.after(self._random.randint(MS, LONGEST_LAG_NS), end)
        cluster.tell(machine, f"CHAOS it gets no entries of group {move.source} for a while")

    def _take_back(self, number: int) -> None:
        """Take each keepsake of a move away, once. A read would not do: it may be old."""
        running, keys = [machine for machine in self._cluster.up() if machine.running], self._written.get(number, [])
        while keys and running and not self._is_idle():
            key = keys.pop()
            Asking(self._cluster, self._random.choice(running), ("GETDEL", key), partial(self._check, number, key))

    @staticmethod
    def _check(number: int, key: str, reply: Any) -> None:
        require(isinstance(reply, ReplyError) or reply == VALUE.encode(), f"{key} is {reply!r} after move {number}")
