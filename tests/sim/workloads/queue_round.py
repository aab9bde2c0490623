"""Moves and pops list elements across shards.

None may be lost or taken twice (`sim.checkers.ledger`), and no wake-up missed.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from linearizability.list_append import Outcome

from redraft.levels import REDIS_8_10
from sim.checkers.ledger import EXTERNAL, Ledger, Transfer
from sim.workloads.scripted_client import Command, Script, ScriptedClient
from sim.workloads.transaction_round import REFUSALS, TransactionRound

if TYPE_CHECKING:
    from sim.workloads.clients import Clients

MAX_ELEMENTS = 1000
CLAIM = """local element = redis.call('LINDEX', KEYS[1], 0)
if element then redis.call('LREM', KEYS[1], 1, element) redis.call('RPUSH', KEYS[2], element) end
return element"""
"""A move whose calls depend on those of the move before it."""


class QueueRound(TransactionRound):
    """A round of pushes, moves and pops, blocking or not."""

    def __init__(self, clients: Clients, number: int) -> None:
        super().__init__(clients, number)
        self._ledger = Ledger()

    def _operation(self, client: ScriptedClient) -> Script:
        random = self._random
        keys, seconds = self._some_keys(), random.choice((0.01, 0.3, 2))
        move, pop = Transfer((keys[0],), keys[1]), Transfer(tuple(keys), EXTERNAL)
        choices: list[tuple[Command, Transfer]] = [
            (("LMOVE", *keys[:2], "LEFT", "RIGHT"), move),
            (("BLMOVE", *keys[:2], "LEFT", "RIGHT", seconds), move),
            (("LMPOP", len(keys), *keys, "LEFT"), pop),
            (("BLMPOP", seconds, len(keys), *keys, "LEFT"), pop),
            (("BLPOP", *keys, seconds), pop),
            (("BLPOP", keys[0], seconds), Transfer((keys[0],), EXTERNAL)),
        ]
        if self._cluster.initial_level >= REDIS_8_10:
            amount = random.choice(("COUNT", "EXACTLY")), 2, "BULK"
            choices += [
                (("LMOVEM", *keys[:2], "LEFT", "RIGHT", *amount), move._replace(most=2)),
                (("BLMOVEM", *keys[:2], "LEFT", "RIGHT", seconds, *amount), move._replace(most=2)),
            ]
        draw = random.random()
        if draw < 0.45:
            return self._push(client)
        if draw < 0.6:
            return self._claim(client, move)
        return self._call(client, *random.choice(choices))

    def _claim(self, client: ScriptedClient, move: Transfer) -> Script:
        """Send a pipeline of scripts, which a coordinator without their shards may divide."""
        replies = yield [("EVAL", CLAIM, 2, *move.sources, move.to)] * self._random.randint(1, 5)
        for reply in replies:
            self._book(client, reply, move)

    def _check(self, client: ScriptedClient) -> Script:
        for key in self._keys:
            transfer = Transfer((key,), EXTERNAL, most=MAX_ELEMENTS)
            drain = partial(self._call, command=("LMPOP", 1, key, "LEFT", "COUNT", MAX_ELEMENTS), transfer=transfer)
            yield from self._until_done(client, drain)
        fault = self._ledger.maybe_fault()
        self._require(not fault, f"a list element is lost or duplicated: {fault}")

    def _queues(self) -> list[str]:
        return self._keys

    def _push(self, client: ScriptedClient) -> Script:
        transfer = Transfer((EXTERNAL,), self._random.choice(self._queues()), f"e{next(self._elements)}")
        return self._call(client, ("RPUSH", transfer.to, transfer.element), transfer)

    def _call(self, client: ScriptedClient, command: Command, transfer: Transfer) -> Script:
        (reply,) = yield [command]
        return self._book(client, reply, transfer)

    def _book(self, client: ScriptedClient, reply: Any, transfer: Transfer) -> Outcome:
        outcome = self._outcome(client, reply, (*REFUSALS, "ERR no such key"))
        if outcome is Outcome.UNKNOWN:
            self._ledger.doubt(transfer)
        elif outcome is Outcome.DONE and isinstance(reply, list) and transfer.to != EXTERNAL:
            for element in reply:
                self._ledger.book(element.decode(), transfer.sources[0], transfer.to)
        elif outcome is Outcome.DONE and isinstance(reply, list):
            key, popped = reply
            for element in popped if isinstance(popped, list) else [popped]:
                self._ledger.book(element.decode(), key.decode(), EXTERNAL)
        elif outcome is Outcome.DONE and reply:
            self._ledger.book(transfer.element or reply.decode(), transfer.sources[0], transfer.to)
        return outcome


class RenameRound(QueueRound):
    """A round that renames a single one-element list, so that nothing is overwritten."""

    _has_pushed = False

    def _operation(self, client: ScriptedClient) -> Script:
        if not self._has_pushed:
            self._has_pushed = True
            return self._push(client)
        source, to = self._random.sample(self._keys, 2)
        return self._call(
            client, (self._random.choice(("RENAME", "RENAMENX")), source, to), Transfer((source,), to, "e1")
        )


class WakeupRound(QueueRound):
    """A round whose consumers block without a timeout. There is an element for each, so all must be answered."""

    def start(self) -> None:
        self._moves = self._random.random() < 0.4
        for _ in range(self._random.choice((1, 2, 3, 8))):  # the consumers of one node share their placeholders
            self._spawn(self._consume)
            self._spawn(self._produce)
            if self._random.random() < 0.3:
                self._spawn(self._poll)
        if self._cluster.initial_level >= REDIS_8_10 and self._random.random() < 0.4:
            self._spawn(self._wait_in_vain)

    def _wait_in_vain(self, client: ScriptedClient) -> Script:
        """Wait for more elements than the round pushes, which must not hold up the consumers."""
        source, to = self._keys[:2]
        if self._connect(client):
            command = "BLMOVEM", source, to, "LEFT", "RIGHT", 2, "EXACTLY", MAX_ELEMENTS, "BULK"
            yield from self._call(client, command, Transfer((source,), to, most=0))

    def _consume(self, client: ScriptedClient) -> Script:
        if self._connect(client):
            yield from self._block(client, 0)

    def _block(self, client: ScriptedClient, seconds: float) -> Script:
        if not self._moves:
            return self._call(client, ("BLPOP", *self._keys, seconds), Transfer(tuple(self._keys), EXTERNAL))
        source, to = self._keys[0], self._random.choice(self._keys[1:])
        return self._call(client, ("BLMOVE", source, to, "LEFT", "RIGHT", seconds), Transfer((source,), to))

    def _queues(self) -> list[str]:
        return self._keys[:1] if self._moves else self._keys

    def _poll(self, client: ScriptedClient) -> Script:
        """Join the consumers for a short time, and then make up for the element that this may have taken."""
        if self._connect(client):
            yield from self._block(client, self._random.choice((0.001, 0.02, 0.3)))
        yield from self._produce(client)

    def _produce(self, client: ScriptedClient) -> Script:
        yield self._random.randint(0, 10 * self._pause_ns)
        yield from self._until_done(client, self._push)
        if not self._is_checkable:  # no node may be left to accept the push
            for other in [each for each in self.active if each.pending]:
                other.ended()
