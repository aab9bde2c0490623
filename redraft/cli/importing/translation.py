"""Translates the commands that Redis 6.2 to 8.12 and Valkey 9 replicate into client commands.

A server rewrites a command before it logs it. The result may be a newer command (HINCRBYFLOAT becomes HSETEX) or a form
that only replicas accept (XADD with an exact threshold and LIMIT). A conditional write is logged only if its condition
held, so conditions are dropped. Every expiry comes out as an absolute time in milliseconds, in the few forms that
`deadlines` and `early_expiry` know. A target that lacks a feature gets commands of Redis 7.0 where they suffice.

A command without an exact equivalent is returned unchanged, so that it is rejected and reported.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from itertools import dropwhile

from redraft.cli.importing.command_stream import Change
from redraft.cli.importing.field_commands import expire_each, expire_fields, fields_clause, split_fields
from redraft.cli.importing.key_writer import restore_payload
from redraft.cli.importing.target_features import ALL_FEATURES, IMPORT_RULES, IMPORTED_SORT, Features
from redraft.commands.postponed_deadlines import IMPORTED
from redraft.commands.type_registry import ImportRule
from redraft.common.integers import INT64_MAX
from redraft.rdb import newer, payload, types
from redraft.rdb.contents import HashContent
from redraft.rdb.errors import PayloadError
from redraft.rdb.formats import Feature, reduced
from redraft.values.stream_producers import content_id

Argv = list[bytes]

_EXPIRY_OPTIONS = {b"EXPIRE": b"EX", b"PEXPIRE": b"PX", b"EXPIREAT": b"EXAT", b"PEXPIREAT": b"PXAT"}
_CONDITIONS = (b"NX", b"XX", b"FNX", b"FXX")
_COMPARISONS = (b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE")
_STREAM_OPTIONS = {
    b"NOMKSTREAM": 1, b"MAXLEN": 2, b"MINID": 2, b"LIMIT": 2, b"KEEPREF": 1, b"DELREF": 1, b"ACKED": 1, b"IDMP": 3,
    b"IDMPAUTO": 2,
}  # fmt: skip
"""The options of XADD and XTRIM, with their lengths in words."""
_INDEX_COMMANDS = {
    b"FT._CREATEIFNX": b"FT.CREATE", b"FT._ALTERIFNX": b"FT.ALTER", b"FT._DROPINDEXIFX": b"FT.DROPINDEX",
    b"FT._DROPIFX": b"FT.DROPINDEX", b"FT._ALIASADDIFNX": b"FT.ALIASUPDATE", b"FT._ALIASDELIFX": b"FT.ALIASDEL",
}  # fmt: skip
_ALREADY_DONE = {
    b"FT.CREATE": "Index already exists", b"FT.ALTER": "Duplicate field", b"FT.DROPINDEX": "Unknown index name",
    b"FT.ALIASDEL": "Alias does not exist",
}  # fmt: skip
"""The errors that a replica ignores, because these commands are logged in conditional forms."""
REPLACING_NAMES = (b"FT.DROPINDEX", b"FT.ALIASUPDATE", b"FT.ALIASDEL")
_FIELD_TYPES = (b"TEXT", b"TAG", b"NUMERIC", b"GEO", b"VECTOR")


def _adds_several_fields(argv: Argv) -> bool:
    """Whether a type follows that of FT.ALTER's first field, whose name may be that of a type."""
    words = [*dropwhile(b"ADD".__ne__, map(bytes.upper, argv[2:]))]
    return any(each in _FIELD_TYPES for each in words[5 if words[2:3] == [b"AS"] else 3 :])


def is_already_done(argv: Argv, error: str) -> bool:
    """Whether an error means that the target has a command's effect. One duplicate fails all fields of FT.ALTER."""
    if argv[0] == b"FT.ALTER" and _adds_several_fields(argv):
        return False
    return argv[0] in _ALREADY_DONE and _ALREADY_DONE[argv[0]] in error


def translate_change(change: Change, features: Features = ALL_FEATURES) -> list[tuple[int, Argv]]:
    """The translated commands of a change, each with its database."""
    return [(database, each) for database, argv in change.commands for each in translate(argv, features)]


def translate(argv: Argv, features: Features = ALL_FEATURES) -> list[Argv]:
    """The commands that have the same effect on the target; none if the command changes nothing that it stores."""
    name = argv[0].upper()
    try:
        if name.startswith((b"FT.", b"_FT.")):
            return [_index_command(name.removeprefix(b"_"), argv[1:])]
        if name in _FEATURE_RULES:
            return _FEATURE_RULES[name](argv, features)
        return _RULES[name](argv) if name in _RULES else [argv]
    except IndexError, ValueError, PayloadError:
        return [argv]


def _index_command(name: bytes, arguments: Argv) -> Argv:
    name = _INDEX_COMMANDS.get(name, name)
    if name == b"FT.DROPINDEX" and arguments[-1].upper() in (b"_FORCEKEEPDOCS", b"KEEPDOCS"):
        return [name, arguments[0]]  # the deletions of DD are logged separately
    return [name, *arguments]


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


def _hexpire(argv: Argv) -> list[Argv]:
    conditions, fields = split_fields(argv[3:])  # Valkey also logs the fields whose condition failed
    deadline_ms = int(_deadline_ms(_EXPIRY_OPTIONS[argv[0][1:].upper()], argv[2]))
    return [expire_fields(argv[1], deadline_ms, fields, conditions)]


def _hsetex(argv: Argv, features: Features) -> list[Argv]:
    key, (options, pairs) = argv[1], split_fields(argv[2:], 2)
    match _expiry(options):
        case [b"PXAT", deadline_ms]:
            return [[b"HSET", key, *pairs], expire_fields(key, int(deadline_ms), pairs[::2])]
        case [b"KEEPTTL"] if Feature.FIELD_TTLS in features:
            return [[b"HSETEX", key, b"KEEPTTL", *fields_clause(pairs, 2)]]
    return [[b"HSET", key, *pairs]]


def _xadd_or_xtrim(argv: Argv, features: Features) -> list[Argv]:
    options: dict[bytes, Argv] = {}
    key, at = argv[1], 2
    while at < len(argv) and (option := argv[at].upper()) in _STREAM_OPTIONS:
        width = _STREAM_OPTIONS[option] + (option in (b"MAXLEN", b"MINID") and argv[at + 1] in (b"=", b"~"))
        options[option] = argv[at : at + width]
        at += width
    threshold = options.get(b"MAXLEN") or options.get(b"MINID") or []
    kept = (b"DELREF", b"ACKED", b"LIMIT") if b"~" in threshold else (b"DELREF", b"ACKED")
    trim = threshold and threshold + [word for option in kept for word in options.get(option, ())]
    head, entry = argv[:2] + options.get(b"NOMKSTREAM", []), argv[at:]
    idempotence = options.get(b"IDMP") or options.get(b"IDMPAUTO")
    if idempotence and entry[0] == b"*":
        return []  # a duplicate: Redis logs it without assigning an ID
    if not idempotence or Feature.IDEMPOTENCY not in features:
        return [head + trim + entry]
    # Clients cannot combine IDMP with an ID. The entry is recorded before trimming can delete it.
    idempotent_id = idempotence[2] if b"IDMP" in options else content_id(tuple(entry[1:]))
    commands = [head + entry, [b"XIDMPRECORD", key, idempotence[1], idempotent_id, entry[0]]]
    return [*commands, [b"XTRIM", key, *trim]] if trim else commands


def _xdelex(argv: Argv, features: Features) -> list[Argv]:
    if features:
        return [argv]
    keyword, count, *ids = (word for word in argv[2:] if word.upper() != b"KEEPREF")
    return [[b"XDEL", argv[1], *ids] if keyword.upper() == b"IDS" and int(count) == len(ids) else argv]


def _restore(argv: Argv, features: Features) -> list[Argv]:
    _, key, ttl, dumped, *options = argv
    body = payload.encoded_value(dumped)
    if int(ttl) and b"ABSTTL" not in map(bytes.upper, options):
        ttl = _deadline_ms(b"PX", ttl)
    converted = restore_payload(body, lambda content: reduced(content, features - {Feature.FIELD_TTLS}))
    commands = [[b"RESTORE", key, ttl, converted, b"ABSTTL", b"REPLACE"]]
    if body[0] in types.WITH_FIELD_TTLS and isinstance(content := newer.decode_any(body), HashContent):
        commands += expire_each(key, content.fields, content.deadlines)
    return commands


def _lrem(argv: Argv) -> list[Argv]:
    name, key, count, element = argv
    return [[name, key, b"%d" % -INT64_MAX, element] if int(count) == -INT64_MAX - 1 else argv]  # Redis 8 rejects -2^63


def _by_rule(rule: ImportRule, argv: Argv, features: Features) -> list[Argv]:
    return [rule.translate(argv) if rule.name in features else argv]


def _only_with(feature: Feature) -> Callable[[Argv, Features], list[Argv]]:
    """The rule for a command that changes nothing but a feature's data."""
    return lambda argv, features: [argv] if feature in features else []


def _function(argv: Argv) -> list[Argv]:
    match [argv[1].upper(), *argv[2:]]:
        case [b"LOAD", code]:
            return [[*argv[:2], b"REPLACE", code]]  # the target may have it from an earlier attempt
        case [b"RESTORE", dumped, *policy]:
            return [[*argv[:2], payload.seal(payload.unseal(dumped)), *(policy or [b"REPLACE"])]]
    return [argv]


_RULES: dict[bytes, Callable[[Argv], list[Argv]]] = {
    **dict.fromkeys((b"PING", b"REPLCONF", b"PUBLISH", b"SPUBLISH"), lambda _: []),
    **dict.fromkeys((b"SET", b"SETNX"), _set),
    **dict.fromkeys((b"SETEX", b"PSETEX"), _setex),
    **dict.fromkeys(_EXPIRY_OPTIONS, _expire),
    **{b"H" + name: _hexpire for name in _EXPIRY_OPTIONS},
    b"MSETNX": lambda argv: [[b"MSET", *argv[1:]]],  # which can be divided among shards
    b"MSETEX": _msetex,
    b"DELEX": lambda argv: [[b"DEL", argv[1]]],
    b"HGETDEL": lambda argv: [[b"HDEL", argv[1], *argv[4:]]],
    b"LREM": _lrem,
    b"FUNCTION": _function,
}
_FEATURE_RULES: dict[bytes, Callable[[Argv, Features], list[Argv]]] = {
    **dict.fromkeys((b"XADD", b"XTRIM"), _xadd_or_xtrim),
    **dict.fromkeys((b"RESTORE", b"RESTORE-ASKING"), _restore),
    **dict.fromkeys((b"XCFGSET", b"XIDMPRECORD"), _only_with(Feature.IDEMPOTENCY)),
    **{name: partial(_by_rule, rule) for rule in IMPORT_RULES for name in rule.commands},
    b"HPERSIST": _only_with(Feature.FIELD_TTLS),
    b"HSETEX": _hsetex,
    b"SORT": lambda argv, features: [[*argv, IMPORTED] if IMPORTED_SORT in features else argv],
    b"XDELEX": _xdelex,
}
