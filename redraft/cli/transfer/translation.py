"""Translates the commands that Redis 6.2 to 8.8 and Valkey 9 replicate into client commands of Redis 7.0.

A server rewrites a command before it logs it. The result may be a newer command (HINCRBYFLOAT becomes HSETEX) or a form
that only replicas accept (XADD with an exact threshold and LIMIT). A conditional write is logged only if its condition
held, so conditions are dropped. Every key expiry comes out as an absolute time in milliseconds.

A command without an exact equivalent is returned unchanged, so that it is rejected and reported.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from redraft.cli.transfer.command_stream import Change
from redraft.cli.transfer.key_writer import restore_payload
from redraft.rdb import newer, payload
from redraft.rdb.errors import PayloadError
from redraft.rdb.skipping import without_key_metadata

Argv = list[bytes]

FIELD_EXPIRY = b"HPEXPIREAT"
"""The command that carries the TTL of a hash field. redraft does not support it."""

_EXPIRY_OPTIONS = {b"EXPIRE": b"EX", b"PEXPIRE": b"PX", b"EXPIREAT": b"EXAT", b"PEXPIREAT": b"PXAT"}
_CONDITIONS = (b"NX", b"XX", b"FNX", b"FXX")
_COMPARISONS = (b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE")
_DROPPED_STREAM_OPTIONS = {b"LIMIT": 2, b"KEEPREF": 1, b"IDMP": 3, b"IDMPAUTO": 2}
"""Options that no longer affect the entries once the command is logged, with their lengths in words."""


def translate_change(change: Change) -> list[tuple[int, Argv]]:
    """The translated commands of a change, each with its database."""
    return [(database, each) for database, argv in change.commands for each in translate(argv)]


def translate(argv: Argv) -> list[Argv]:
    """The commands that have the same effect on the target; none if the command changes nothing that redraft stores."""
    rule = _RULES.get(argv[0].upper())
    try:
        return [argv] if rule is None else rule(argv)
    except (IndexError, ValueError, PayloadError):
        return [argv]


def _deadline_ms(option: bytes, amount: bytes) -> bytes:
    """The absolute time for EX, PX, EXAT or PXAT. Redis 6.2 replicates relative times, which count from now."""
    start_ms = 0 if option.endswith(b"AT") else time.time_ns() // 1_000_000
    return b"%d" % (start_ms + int(amount) * (1000 if option.startswith(b"EX") else 1))


def _expiry(options: Argv) -> Argv:
    """Reduce the options of SET, MSETEX or HSETEX to nothing, KEEPTTL or PXAT. Raises ValueError for an unknown one."""
    expiry: Argv = []
    words = iter(options)
    for word in map(bytes.upper, words):
        if word in _EXPIRY_OPTIONS.values():
            expiry = [b"PXAT", _deadline_ms(word, next(words, b""))]
        elif word == b"KEEPTTL":
            expiry = [word]
        elif word in _COMPARISONS:
            next(words, b"")
        elif word not in _CONDITIONS and word != b"GET":
            raise ValueError(word)
    return expiry


def _set(argv: Argv) -> list[Argv]:
    return [[b"SET", argv[1], argv[2], *_expiry(argv[3:])]]


def _setex(argv: Argv) -> list[Argv]:
    name, key, amount, value = argv
    return _set([name, key, value, b"EX" if name.upper() == b"SETEX" else b"PX", amount])


def _msetex(argv: Argv) -> list[Argv]:
    end = 2 + 2 * int(argv[1])
    expiry = _expiry(argv[end:])
    return [[b"SET", argv[at], argv[at + 1], *expiry] for at in range(2, end, 2)] or [argv]


def _expire(argv: Argv) -> list[Argv]:
    return [[b"PEXPIREAT", argv[1], _deadline_ms(_EXPIRY_OPTIONS[argv[0].upper()], argv[2])]]


def _hsetex(argv: Argv) -> list[Argv]:
    at = next((at for at in range(2, len(argv)) if argv[at].upper() == b"FIELDS"), len(argv))
    key, count = argv[1], argv[at + 1]
    end = at + 2 + 2 * int(count)
    pairs = argv[at + 2 : end]
    commands = [[b"HSET", key, *pairs]]
    match _expiry(argv[2:at] + argv[end:]):
        case [b"PXAT", deadline_ms]:
            commands.append([FIELD_EXPIRY, key, deadline_ms, b"FIELDS", count, *pairs[::2]])
    return commands


def _xadd_or_xtrim(argv: Argv) -> list[Argv]:
    kept, at = argv[:2], 2
    while at < len(argv):
        option = argv[at].upper()
        if option in _DROPPED_STREAM_OPTIONS:
            at += _DROPPED_STREAM_OPTIONS[option]
            continue
        if option in (b"MAXLEN", b"MINID") and argv[at + 1] != b"~":
            width = 3 if argv[at + 1] == b"=" else 2
        elif option == b"NOMKSTREAM":
            width = 1
        else:
            break
        kept += argv[at : at + width]
        at += width
    if argv[at : at + 1] == [b"*"] and any(word.upper().startswith(b"IDMP") for word in argv[2:at]):
        return []  # a duplicate: Redis logs it without assigning an ID
    return [kept + argv[at:]]


def _xdelex(argv: Argv) -> list[Argv]:
    keyword, count, *ids = (word for word in argv[2:] if word.upper() != b"KEEPREF")
    return [[b"XDEL", argv[1], *ids] if keyword.upper() == b"IDS" and int(count) == len(ids) else argv]


def _restore(argv: Argv) -> list[Argv]:
    _, key, ttl, dumped, *options = argv
    body = without_key_metadata(payload.unseal(dumped, any_version=True))
    converted = restore_payload(body)
    if not converted:
        return [[b"DEL", key]]
    if int(ttl) and b"ABSTTL" not in map(bytes.upper, options):
        ttl = _deadline_ms(b"PX", ttl)
    commands = [[b"RESTORE", key, ttl, converted, b"ABSTTL", b"REPLACE"]]
    if body[0] in newer.WITH_TTLS:
        commands.append([FIELD_EXPIRY, key])
    return commands


def _function(argv: Argv) -> list[Argv]:
    match [argv[1].upper(), *argv[2:]]:
        case [b"LOAD", code]:
            return [[*argv[:2], b"REPLACE", code]]  # the target may have it from an earlier attempt
        case [b"RESTORE", dumped, *policy]:
            return [[*argv[:2], payload.seal(payload.unseal(dumped, any_version=True)), *(policy or [b"REPLACE"])]]
    return [argv]


_RULES: dict[bytes, Callable[[Argv], list[Argv]]] = {
    **dict.fromkeys((b"PING", b"REPLCONF", b"PUBLISH", b"SPUBLISH"), lambda _: []),
    # These change only field TTLs and the deduplication state of streams, neither of which the target has.
    **dict.fromkeys((b"HPERSIST", b"XCFGSET", b"XIDMPRECORD"), lambda _: []),
    **dict.fromkeys((b"SET", b"SETNX"), _set),
    **dict.fromkeys((b"SETEX", b"PSETEX"), _setex),
    **dict.fromkeys(_EXPIRY_OPTIONS, _expire),
    **dict.fromkeys((b"XADD", b"XTRIM"), _xadd_or_xtrim),
    **dict.fromkeys((b"RESTORE", b"RESTORE-ASKING"), _restore),
    b"MSETNX": lambda argv: [[b"MSET", *argv[1:]]],  # which can be divided among shards
    b"MSETEX": _msetex,
    b"HSETEX": _hsetex,
    b"HGETDEL": lambda argv: [[b"HDEL", argv[1], *argv[4:]]],
    b"DELEX": lambda argv: [[b"DEL", argv[1]]],
    b"XDELEX": _xdelex,
    b"FUNCTION": _function,
}
