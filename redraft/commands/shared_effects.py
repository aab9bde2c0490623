"""The effect rules that several modules of commands use (`commands.effect_rules`)."""

from __future__ import annotations

from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.effect_buffer import MODULES, TRANSLATION, EffectBuffer


def effects_of(context: Context) -> EffectBuffer:
    """The buffer to which a `Rewrite` adds effects. It exists whenever one is called."""
    assert context.effects is not None
    return context.effects


def record_newer_command(context: Context, argv: list[bytes], reply: Reply) -> None:
    """Record a call of a command that Redis 7.0 lacks, so that it is converted or left out for a Redis replica."""
    context.add_effect(argv[0].upper(), *argv[1:], needs=TRANSLATION)


def record_module_call(context: Context, argv: list[bytes], reply: Reply) -> None:
    """Record a call as it is, for followers that have the modules of Redis 8."""
    context.add_effect(*argv, needs=MODULES)


def record_string(context: Context, argv: list[bytes], reply: Reply) -> None:
    """Record the string at the first key as a SET with its absolute deadline, or as a DEL if it is gone."""
    db, key = context.db, argv[1]
    if not isinstance(value := db.stored(key), bytes):
        context.add_effect(b"DEL", key)
    elif (deadline_ms := db.deadline(key)) is None:
        context.add_effect(b"SET", key, value)
    else:
        context.add_effect(b"SET", key, value, b"PXAT", b"%d" % deadline_ms)


def record_deadline(context: Context, argv: list[bytes], reply: Reply) -> None:
    """Record the deadline of the first key as PEXPIREAT or PERSIST, or as a DEL if the key is gone."""
    if (deadline_ms := context.db.deadline(key := argv[1])) is None:
        context.add_effect(b"PERSIST" if key in context.db else b"DEL", key)
    else:
        context.add_effect(b"PEXPIREAT", key, b"%d" % deadline_ms)
