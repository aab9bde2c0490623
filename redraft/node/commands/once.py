"""REDRAFT ONCE: a write that carries its own name, and is done once however often it is sent (`keyspace.idempotency`).

It is tried as a script is (`shard.speculation`): so the leader sees all that was done before, the same name among it, and
what the write does is logged together with its receipt.

A write that was refused, or failed before it changed anything, leaves no receipt: a client that is answered NOSCRIPT
can send the script under the same name.
"""

from __future__ import annotations

from typing import Any

from redraft.commands.command import Command, Kind
from redraft.commands.table import TABLE, command
from redraft.errors import CommandError
from redraft.keyspace import idempotency
from redraft.levels import RECEIPTS
from redraft.node.commands.scripting import scripts_of
from redraft.resp.encoder import encode
from redraft.shard.speculation import Trial
from redraft.slots import key_slot

BEFORE_CALL = 3
"""Words before the write: REDRAFT, ONCE and the name."""
NO_WRITE = "ERR '{name}' is no write that REDRAFT ONCE can do: send it by itself"
MAY_BLOCK = "ERR '{name}' may wait, which REDRAFT ONCE cannot: use its form that does not"
TOO_MANY = "ERR {limit} writes are remembered already (once-limit): wait, or have them forgotten sooner (once-window)"


def find_keys(argv: list[bytes]) -> list[int]:
    """The keys of the write. Raises CommandError."""
    call = argv[BEFORE_CALL:]
    return [BEFORE_CALL + position for position in TABLE.lookup_forwarded(call).key_positions(call)]


@command(
    "REDRAFT ONCE", -4, "write noscript no_mandatory_keys movablekeys", group="server", since="7.0.0",
    summary="Do a write, or answer what one of its name was answered that was done", complexity="That of the write.",
    syntax="name command [arg...]", find_keys=find_keys, access="RW access update", traits="tried", level=RECEIPTS,
)  # fmt: skip
def once(trial: Trial, argv: list[bytes]) -> Any:
    name, call = argv[2], argv[BEFORE_CALL:]
    called = _write(trial, call)
    positions = called.key_positions(call)
    place = idempotency.place(key_slot(call[positions[0]] if positions else name), name)
    scripts = scripts_of(trial)
    if not positions and scripts.check_keys is not None:
        scripts.check_keys(called, call)  # one shard of several cannot do what concerns all
    known = trial.keyspace.receipts
    receipt = known.get(place, trial.time_ms)
    if receipt is not None:
        assert isinstance(receipt, bytes)
        return idempotency.unpack(receipt)
    if len(known) >= scripts.settings.once_limit:
        raise CommandError(TOO_MANY.format(limit=scripts.settings.once_limit))
    if called.denies_oom and scripts.is_full():
        raise CommandError(scripts.refusal)
    reply = trial.attempt(called, call) if called.tried else trial.write(called, call)
    reply = trial.storable(called, reply)
    if isinstance(reply, CommandError) and not trial.has_written():
        return reply
    until_ms = trial.time_ms + scripts.settings.once_window * 1000
    answer = idempotency.pack(encode(reply, 2), encode(reply, 3))
    trial.record([b"REDRAFT", b"RECEIPT", place, b"%d" % until_ms, answer])
    return reply


def _write(trial: Trial, call: list[bytes]) -> Command:
    """The write that is called. Raises CommandError."""
    called = trial.table.lookup(call)
    if called.kind is not Kind.DATA_WRITE or called.name == "redraft|once":
        raise CommandError(NO_WRITE.format(name=called.name))
    if called.blocks(call):
        raise CommandError(MAY_BLOCK.format(name=called.name))
    return called
