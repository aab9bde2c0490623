"""The internal commands that read and change a shard's `ReplicationState`."""

from __future__ import annotations

from functools import partial

import msgspec

from redraft.commands import parse
from redraft.commands.context import Context
from redraft.commands.table import command
from redraft.errors import CommandError
from redraft.keyspace.ownership import has_slots
from redraft.keyspace.replication import ReplicationState, decode_state, encode
from redraft.levels import OUTGOING_STREAM
from redraft.resp.reply import OK, Status

ANY_VERSION = -1
OUTDATED = "TRYAGAIN the replication state has changed meanwhile"
DIVERGED = "ERR a write of the source failed at the standby: "
"""The state and the other effects have been applied."""
READ_STATE = [b"REDRAFT", b"REPLICATION-STATE"]
INSTALL = b"*2\r\n$7\r\nREDRAFT\r\n$7\r\nINSTALL\r\n"
"""The effect that replaces all data by the staged copy, and drops the functions and indexes."""

_internal = partial(command, group="server", since="7.0.0", internal=True, level=OUTGOING_STREAM)


class Report(msgspec.Struct, frozen=True, array_like=True):
    """The reply to `READ_STATE`."""

    state: ReplicationState
    has_slots: bool
    """Otherwise its state may be outdated."""
    last_epoch: int
    """Its epoch, if it has handed over all slots."""
    is_empty: bool


decode_report = msgspec.msgpack.Decoder(Report).decode


@_internal("REDRAFT REPLICATION-STATE", 2, flags="readonly admin", summary="Get a shard's replication state")
def read_state(context: Context, argv: list[bytes]) -> bytes:
    keyspace = context.keyspace
    library, ownership = keyspace.library, keyspace.ownership
    has_data = library.functions or library.indexes or any(map(len, keyspace.databases.values()))
    last_epoch = 0 if ownership is None or has_slots(ownership) else ownership.epoch
    return encode(Report(library.replication, ownership is None or bool(ownership.slots), last_epoch, not has_data))


def apply_call(expected: int, state: ReplicationState, effects: bytes) -> list[bytes]:
    """The call for one shard."""
    return [b"REDRAFT", b"APPLY", b"%d" % expected, encode(state), effects]


@_internal(
    "REDRAFT APPLY", 5, flags="write admin",
    summary="If the replication state has a version, apply effects and replace it: <version> <state> <effects>",
)  # fmt: skip
def apply(context: Context, argv: list[bytes]) -> Status:
    if parse.integer(argv[2]) not in (ANY_VERSION, context.keyspace.library.replication.version):
        raise CommandError(OUTDATED)
    context.set_replication(decode_state(argv[3]))
    return OK
