"""TTL commands, and the expiry options of SET and GETEX (Redis: expire.c).

A deadline is a Unix time in milliseconds. Relative times are added to the log entry's timestamp, so all replicas
compute the same deadline.
"""

from __future__ import annotations

from typing import Any

from redraft.commands import errors, parse
from redraft.commands.context import Context
from redraft.commands.effect_rules import Effect
from redraft.commands.shared_effects import record_deadline
from redraft.commands.table import command
from redraft.common.integers import INT64_MAX, INT64_MIN
from redraft.errors import CommandError

SECOND_MS = 1000

NX, XX, GET, KEEPTTL, PERSIST, EX, PX, EXAT, PXAT = 1, 2, 4, 8, 16, 32, 64, 128, 256
IFEQ, IFNE, IFDEQ, IFDNE = 512, 1024, 2048, 4096
"""The options of SET and GETEX, as bits."""
COMPARED = IFEQ | IFNE | IFDEQ | IFDNE
_CONDITIONS = COMPARED | NX | XX
TIMED = EX | PX | EXAT | PXAT
_TTL_OPTIONS = TIMED | KEEPTTL | PERSIST
UNITS = {EX: (SECOND_MS, True), PX: (1, True), EXAT: (SECOND_MS, False), PXAT: (1, False)}
"""Option → (unit in ms, whether it counts from now)."""

OptionTable = dict[bytes, tuple[int, int]]
"""Name → (option, the mutually exclusive options that it is one of)."""
_TIMES = {
    b"ex": (EX, _TTL_OPTIONS), b"px": (PX, _TTL_OPTIONS), b"exat": (EXAT, _TTL_OPTIONS), b"pxat": (PXAT, _TTL_OPTIONS),
}  # fmt: skip
SET_OPTIONS = _TIMES | {
    b"nx": (NX, NX | XX), b"xx": (XX, NX | XX), b"get": (GET, GET), b"keepttl": (KEEPTTL, _TTL_OPTIONS),
    # As in Redis, NX and XX may follow a comparison but not precede it.
    b"ifeq": (IFEQ, _CONDITIONS), b"ifne": (IFNE, _CONDITIONS),
    b"ifdeq": (IFDEQ, _CONDITIONS), b"ifdne": (IFDNE, _CONDITIONS),
}  # fmt: skip
GETEX_OPTIONS = _TIMES | {b"persist": (PERSIST, _TTL_OPTIONS)}

_FLAGS_CLASH = "ERR NX and XX, GT or LT options at the same time are not compatible"
_GT_LT_CLASH = "ERR GT and LT options at the same time are not compatible"


def parse_options(argv: list[bytes], position: int, table: OptionTable) -> tuple[int, bytes]:
    """Parse SET or GETEX options from `argv[position]`. Returns their bits, and the last value of a `TIMED` option.
    Raises CommandError for invalid or conflicting options."""
    options, time = 0, b""
    try:
        while position < len(argv):
            option, exclusive = table[argv[position].lower()]
            options |= option
            if options & exclusive != option:
                raise CommandError(errors.SYNTAX)
            if option & TIMED:
                position += 1
                time = argv[position]
            elif option >= IFEQ and (position := position + 1) == len(argv):
                raise CommandError(errors.SYNTAX)
            position += 1
    except LookupError:
        raise CommandError(errors.SYNTAX) from None
    return options, time


def parse_deadline(context: Context, name: bytes, options: int, time: bytes) -> int:
    """Parse the positive value of a `TIMED` option (t_string.c, getExpireMillisecondsOrReply). Raises CommandError,
    citing the command `name`."""
    unit_ms, relative = UNITS[options & TIMED]
    time_ms = parse.integer(time) * unit_ms
    deadline_ms = time_ms + context.now_ms if relative else time_ms
    if time_ms <= 0 or deadline_ms > INT64_MAX:
        raise errors.invalid_expire(name)
    return deadline_ms


# Setting deadlines.


def _expire(context: Context, argv: list[bytes], unit_ms: int, base_ms: int) -> int:
    flags = _flags(argv) if len(argv) > 3 else None
    time_ms = parse.integer(argv[2]) * unit_ms
    deadline_ms = base_ms + time_ms
    if time_ms < INT64_MIN or deadline_ms > INT64_MAX:
        raise errors.invalid_expire(argv[0])
    key, db, now_ms = argv[1], context.db, context.now_ms
    if not db.exists(key, now_ms):
        db.delete_if_expired(key, now_ms)
        return 0
    if flags and not flags_allow(flags, db.deadline(key), deadline_ms):
        return 0
    if deadline_ms <= now_ms:
        context.delete(key)
    else:
        db.set_deadline(key, deadline_ms)
    return 1


def flags_allow(flags: set[bytes], current_ms: int | None, new_ms: int) -> bool:
    """Whether NX, XX, GT or LT permit a new deadline. No deadline counts as an infinitely late one."""
    if current_ms is None:
        return b"xx" not in flags and b"gt" not in flags
    if b"gt" in flags:
        return new_ms > current_ms
    return new_ms < current_ms if b"lt" in flags else b"nx" not in flags


def _flags(argv: list[bytes]) -> set[bytes]:
    flags: set[bytes] = set()
    for word in argv[3:]:
        flag = word.lower()
        if flag not in (b"nx", b"xx", b"gt", b"lt"):
            raise CommandError(f"ERR Unsupported option {errors.printable(word)}")
        flags.add(flag)
    if b"nx" in flags and len(flags) > 1:
        raise CommandError(_FLAGS_CLASH)
    if {b"gt", b"lt"} <= flags:
        raise CommandError(_GT_LT_CLASH)
    return flags


@command(
    "EXPIRE", -3, "write fast", group="generic", since="1.0.0", summary="Set a key's time to live in seconds",
    keys=(1, 1, 1), access="RW update", acl="keyspace", syntax="key seconds condition=[NX|XX|GT|LT]^7.0.0",
    events="g expire|del", effect=record_deadline, traits="metadata_only",
)  # fmt: skip
def expire(context: Context, argv: list[bytes]) -> Any:
    return _expire(context, argv, SECOND_MS, context.now_ms)


@command(
    "PEXPIRE", -3, "write fast", group="generic", since="2.6.0", summary="Set a key's time to live in milliseconds",
    keys=(1, 1, 1), access="RW update", acl="keyspace", syntax="key milliseconds condition=[NX|XX|GT|LT]^7.0.0",
    events="g expire|del", effect=record_deadline, traits="metadata_only",
)  # fmt: skip
def pexpire(context: Context, argv: list[bytes]) -> Any:
    return _expire(context, argv, 1, context.now_ms)


@command(
    "EXPIREAT", -3, "write fast", group="generic", since="1.2.0", acl="keyspace",
    summary="Set the Unix time in seconds at which a key expires", keys=(1, 1, 1), access="RW update",
    syntax="key unix-time-seconds condition=[NX|XX|GT|LT]^7.0.0", events="g expire|del", effect=record_deadline,
    traits="metadata_only",
)  # fmt: skip
def expireat(context: Context, argv: list[bytes]) -> Any:
    return _expire(context, argv, SECOND_MS, 0)


@command(
    "PEXPIREAT", -3, "write fast", group="generic", since="2.6.0", acl="keyspace",
    summary="Set the Unix time in milliseconds at which a key expires", keys=(1, 1, 1), access="RW update",
    syntax="key unix-time-milliseconds condition=[NX|XX|GT|LT]^7.0.0", events="g expire|del", effect=record_deadline,
    traits="metadata_only",
)  # fmt: skip
def pexpireat(context: Context, argv: list[bytes]) -> Any:
    return _expire(context, argv, 1, 0)


@command(
    "PERSIST", 2, "write fast", group="generic", since="2.2.0", summary="Remove a key's time to live",
    keys=(1, 1, 1), access="RW update", acl="keyspace", syntax="key", events="g persist", effect=Effect.VERBATIM,
    traits="metadata_only",
)  # fmt: skip
def persist(context: Context, argv: list[bytes]) -> Any:
    db = context.db
    if not context.exists(argv[1]) or db.deadline(argv[1]) is None:
        return 0
    db.set_deadline(argv[1], None)
    return 1


# Reading deadlines.

_NO_KEY = -2
_NO_DEADLINE = -1


def _deadline(context: Context, key: bytes) -> int:
    """The key's deadline in Unix ms, `_NO_KEY` or `_NO_DEADLINE`. Counts the lookup."""
    if not context.db.exists(key, context.now_ms):
        context.tally.misses += 1
        return _NO_KEY
    context.tally.hits += 1
    deadline_ms = context.db.deadline(key)
    return _NO_DEADLINE if deadline_ms is None else deadline_ms


def _in_seconds(milliseconds: int) -> int:
    return milliseconds if milliseconds < 0 else (milliseconds + 500) // 1000


def _left(context: Context, key: bytes) -> int:
    deadline_ms = _deadline(context, key)
    return deadline_ms if deadline_ms < 0 else max(0, deadline_ms - context.clock_ms)


@command(
    "TTL", 2, "readonly fast", group="generic", since="1.0.0", summary="Get a key's time to live in seconds",
    keys=(1, 1, 1), access="RO access", acl="keyspace", tips=("nondeterministic_output",), syntax="key",
    history="2.8.0 Returns -2 for a missing key", traits="no_touch opaque_reply counts_hits metadata_only",
)  # fmt: skip
def ttl(context: Context, argv: list[bytes]) -> Any:
    return _in_seconds(_left(context, argv[1]))


@command(
    "PTTL", 2, "readonly fast", group="generic", since="2.6.0", summary="Get a key's time to live in milliseconds",
    keys=(1, 1, 1), access="RO access", acl="keyspace", tips=("nondeterministic_output",), syntax="key",
    history="2.8.0 Returns -2 for a missing key", traits="no_touch opaque_reply counts_hits metadata_only",
)  # fmt: skip
def pttl(context: Context, argv: list[bytes]) -> Any:
    return _left(context, argv[1])


@command(
    "EXPIRETIME", 2, "readonly fast", group="generic", since="7.0.0", acl="keyspace",
    summary="Get the Unix time in seconds at which a key expires", keys=(1, 1, 1), access="RO access", syntax="key",
    traits="no_touch opaque_reply counts_hits metadata_only",
)  # fmt: skip
def expiretime(context: Context, argv: list[bytes]) -> Any:
    return _in_seconds(_deadline(context, argv[1]))


@command(
    "PEXPIRETIME", 2, "readonly fast", group="generic", since="7.0.0", acl="keyspace",
    summary="Get the Unix time in milliseconds at which a key expires", keys=(1, 1, 1), access="RO access",
    syntax="key", traits="no_touch opaque_reply counts_hits metadata_only",
)  # fmt: skip
def pexpiretime(context: Context, argv: list[bytes]) -> Any:
    return _deadline(context, argv[1])
