"""Argument parsers for the hash commands that take `FIELDS numfields field...`.

Redis has three grammars for them, each with its own errors. Options may precede or follow the fields.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from redraft.commands import errors, parse
from redraft.commands.expiry import GETEX_OPTIONS, UNITS
from redraft.commands.grammar import Found, Grammar, Option, bounded, counted
from redraft.commands.postponed_deadlines import IMPORTED
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError

MAX_DEADLINE_MS = (1 << 46) - 1
"""The latest field deadline that Redis accepts, in the year 4199."""

_UNITS = {name: UNITS[option] for name, (option, _) in GETEX_OPTIONS.items() if option in UNITS}
"""Option → (unit in ms, whether it counts from now)."""

_REPEATED_FIELDS = "ERR FIELDS keyword specified multiple times"
_ONLY_ONE = "ERR Only one of {} arguments can be specified"
_UNKNOWN = "ERR unknown argument: {}"


@dataclass(slots=True)
class FieldRequest:
    """The parsed arguments of a command that changes field TTLs."""

    items: list[bytes]
    """The fields. For HSETEX, each is followed by its value."""
    flags: set[bytes]
    """The options that take no value, in lower case."""
    deadline_ms: int | None


def parse_fields(argv: list[bytes]) -> list[bytes]:
    """Return the fields of a command without options. Raises CommandError."""
    if argv[2].lower() != b"fields":
        raise CommandError("ERR Mandatory argument FIELDS is missing or not at the right position")
    if parse.integer_in(argv[3], 1, INT64_MAX, "ERR Number of fields must be a positive integer") != len(argv) - 4:
        raise CommandError("ERR The `numfields` parameter must match the number of arguments")
    return argv[4:]


def _fields(count_error: str, missing: str, *, needs: int = 1, width: int = 1) -> Option:
    read = counted(bounded(1, count_error, high=parse.INT_MAX), "ERR wrong number of arguments", width=width)
    return Option(b"fields", read=read, needs=needs, missing=missing, once=True, conflict=_REPEATED_FIELDS)


def _access_grammar(name: bytes, width: int, untimed: bytes, *conditions: Option) -> Grammar:
    conflict = _ONLY_ONE.format(f"EX, PX, EXAT, PXAT or {untimed.upper().decode()}")
    ttl = partial(Option, excludes=b"deadline " + untimed, conflict=conflict, missing="ERR missing expire time")
    return Grammar(
        _fields("ERR invalid number of fields", errors.wrong_arity(name.decode()).text, width=width),
        *(ttl(unit, bytes, finish=partial(_deadline, name, unit), into=b"deadline") for unit in _UNITS),
        ttl(untimed),
        *conditions,
        unknown=_UNKNOWN,
    )


def _deadline(name: bytes, unit: bytes, time: bytes, now_ms: int) -> int:
    unit_ms, relative = _UNITS[unit]
    deadline_ms = parse.positive(time, "ERR invalid expire time, must be >= 0") * unit_ms + (now_ms if relative else 0)
    if deadline_ms > MAX_DEADLINE_MS:
        raise errors.invalid_expire(name)
    return deadline_ms


_HEXPIRE = Grammar(
    _fields(
        "ERR Parameter `numFields` should be greater than 0",
        "ERR FIELDS requires at least numfields and one field argument",
        needs=2,
    ),
    Option(b"nx xx gt lt"),
    unknown=_UNKNOWN,
)
_HGETEX = _access_grammar(b"hgetex", 1, b"persist")
_HSETEX = _access_grammar(
    b"hsetex", 2, b"keepttl",
    Option(b"fnx fxx", excludes=b"fnx fxx", conflict=_ONLY_ONE.format("FXX or FNX")),
    Option(b"nx", excludes=b"xx", conflict=errors.SYNTAX),  # Valkey's options, and its error
    Option(b"xx", excludes=b"nx", conflict=errors.SYNTAX),
)  # fmt: skip


def parse_expire(argv: list[bytes], unit: bytes, now_ms: int) -> FieldRequest:
    """Parse HEXPIRE or a variant, whose time is that of the option `unit`, such as `pxat`. Raises CommandError."""
    is_imported = unit == b"pxat" and argv[3].upper() == IMPORTED
    deadline_ms = parse.positive(argv[2]) if is_imported else _deadline(argv[0], unit, argv[2], now_ms)
    request = _request(_HEXPIRE.parse(argv, 3 + is_imported), deadline_ms)
    if len(request.flags) > 1:
        raise CommandError("ERR Multiple condition flags specified")
    return request


def parse_access(argv: list[bytes], now_ms: int, *, sets: bool) -> FieldRequest:
    """Parse HSETEX (if `sets`) or HGETEX. Raises CommandError."""
    options = (_HSETEX if sets else _HGETEX).parse(argv, 2, now_ms)
    return _request(options, options.pop(b"deadline", None))


def _request(options: Found, deadline_ms: int | None) -> FieldRequest:
    if b"fields" not in options:
        raise CommandError("ERR missing FIELDS argument")
    return FieldRequest(options.pop(b"fields"), set(options), deadline_ms)
