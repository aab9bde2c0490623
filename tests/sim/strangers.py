"""Strangers, who know all about a cluster but its secret, and must never be let in.

One asks to join. Another dials in the name of a member, with its incarnation and the name of its process, for frames, a
snapshot or a pulse; its proof is made with a wrong secret or with none, or is the one that it has just been shown.

Left out: a cluster whose secret is its password, since simulated clients know none.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from redraft.node.peers.dialer import NodeDialer, OutboundHandshake
from redraft.node.transport.handshake import NONCE_BYTES, encode_introduction, join_proof, proof
from redraft.node.transport.link_state import Hello
from sim.dials import SECRET, address_of
from sim.events import SECOND
from sim.invariants import require
from sim.occasions import Occasions
from sim.visit import Visit
from support.processes import ReplyError

if TYPE_CHECKING:
    from sim.chaos import Chaos
    from sim.clients import Clients
    from sim.machine import Machine

ADDRESS = address_of(9999)
WRONG_SECRETS = (b"", b"a guess", SECRET[:-1])


class Strangers(Occasions):
    """Those of one run."""

    def __init__(self, clients: Clients, chaos: Chaos) -> None:
        super().__init__(clients, chaos, "stranger", 0.25, 4 * SECOND)

    def happen(self, machine: Machine) -> bool:
        member = self._random.choice(self._cluster.up())
        secret = self._random.choice(WRONG_SECRETS)
        self._cluster.tell(machine, "CHAOS a stranger knocks")
        if member is machine:
            proved = join_proof(secret, ADDRESS, "stranger")
            Visit(machine, _require_refusal).send(("REDRAFT", "JOIN", ADDRESS, "stranger", proved, machine.level))
            return True
        caller, nonce = member.node.caller, self._random.randbytes(NONCE_BYTES)
        hello = Hello(member.id, machine.id, nonce, encode_introduction(caller.introduction))
        visit = Visit(machine, partial(self._on_reply, caller, hello, secret))
        visit.send(OutboundHandshake(caller, machine.id, b"FRAMES", nonce).hello_command())
        return True

    def _on_reply(self, caller: NodeDialer, hello: Hello, secret: bytes, visit: Visit) -> None:
        reply = visit.replies[-1]
        if len(visit.replies) > 1 or not isinstance(reply, list):
            _require_refusal(visit)
            return
        hello = hello._replace(nonces=hello.nonces + bytes.fromhex(reply[0].decode()))
        forged = proof(caller.cluster._replace(secret=secret), b"dials", caller.incarnation, hello, hello.introduction)
        shown = reply[1:3] if self._random.random() < 0.25 else [caller.incarnation, forged]
        visit.send(["REDRAFT", "PROOF", *shown, self._random.choice(("FRAMES", "SNAPSHOT", "PULSE")), ADDRESS])


def _require_refusal(visit: Visit) -> None:
    reply = visit.replies[-1]
    is_refused = isinstance(reply, ReplyError) and "internal error" not in str(reply)
    require(is_refused and visit.session.link is None, f"a stranger is answered {reply!r}")
    visit.leave()
