"""An example of third-party commands in one file, batch handlers included. It stores the last temperature of each
place."""

from __future__ import annotations

from typing import Any

from redraft.commands.context import Context
from redraft.commands.joined import Joined
from redraft.commands.table import command
from redraft.resp.reply import OK

TOGETHER: list[int] = []
"""The size of each executed run."""


def note_run(context: Context, argvs: list[list[bytes]]) -> list[Any]:
    """Execute a run of TEMP.NOTE calls."""
    TOGETHER.append(len(argvs))
    context.db.replace_all([argv[1] for argv in argvs], [argv[2] for argv in argvs])
    return [OK] * len(argvs)


@command(
    "TEMP.NOTE", 3, "write denyoom fast", group="temperatures", since="1.0.0", summary="Note a place's temperature",
    keys=(1, 1, 1), access="OW update", syntax="place degrees", run=note_run,
    joined=Joined(b"TEMP.NOTE", b"TEMP.NOTEALL", 3),
)  # fmt: skip
def note(context: Context, argv: list[bytes]) -> Any:
    return note_run(context, [argv])[0]


@command(
    "TEMP.NOTEALL", -3, "write denyoom", group="temperatures", since="1.0.0", summary="Note several temperatures",
    keys=(1, -1, 2), access="OW update", syntax="(place degrees)...",
)  # fmt: skip
def note_all(context: Context, argv: list[bytes]) -> Any:
    context.db.replace_all(argv[1::2], argv[2::2])
    return OK


@command(
    "TEMP.TAKE", 2, "write fast", group="temperatures", since="1.0.0", summary="Get a temperature, and forget it",
    keys=(1, 1, 1), access="RW access delete", syntax="place", traits="needs_keys",
)  # fmt: skip
def take(context: Context, argv: list[bytes]) -> Any:
    return context.db.take(argv[1])
