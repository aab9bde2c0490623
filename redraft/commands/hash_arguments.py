"""Argument parsers for the hash commands that take `FIELDS numfields field...`.

Redis has three grammars for them, each with its own errors. Options may precede or follow the fields.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from redraft.commands import errors, parse
from redraft.commands.expiry import GETEX_OPTIONS, UNITS
from redraft.commands.postponed_deadlines import IMPORTED
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError

MAX_DEADLINE_MS = (1 << 46) - 1
"""The latest field deadline that Redis accepts, in the year 4199."""

_UNITS = {name: UNITS[option] for name, (option, _) in GETEX_OPTIONS.items() if option in UNITS}
"""Option → (unit in ms, whether it counts from now)."""

_REPEATED_FIELDS = "ERR FIELDS keyword specified multiple times"
_MISSING_FIELDS = "ERR missing FIELDS argument"


@dataclass(slots=True)
class FieldRequest:
    """The parsed arguments of a command that changes field TTLs."""

    items: list[bytes] = field(default_factory=list)
    """The fields. For HSETEX, each is followed by its value."""
    flags: set[bytes] = field(default_factory=set)
    """The options that take no value, in lower case."""
    deadline_ms: int | None = None


def parse_fields(argv: list[bytes]) -> list[bytes]:
    """Return the fields of a command without options. Raises CommandError."""
    if argv[2].lower() != b"fields":
        raise CommandError("ERR Mandatory argument FIELDS is missing or not at the right position")
    if parse.integer_in(argv[3], 1, INT64_MAX, "ERR Number of fields must be a positive integer") != len(argv) - 4:
        raise CommandError("ERR The `numfields` parameter must match the number of arguments")
    return argv[4:]


def parse_expire(argv: list[bytes], unit: bytes, now_ms: int) -> FieldRequest:
    """Parse HEXPIRE or a variant, whose time is that of the option `unit`, such as `pxat`. Raises CommandError."""
    is_imported = unit == b"pxat" and argv[3].upper() == IMPORTED
    deadline_ms = parse.positive(argv[2]) if is_imported else _deadline(argv[0], unit, argv[2], now_ms)
    request = FieldRequest(deadline_ms=deadline_ms)
    position = 3 + is_imported
    while position < len(argv):
        word = argv[position].lower()
        if word == b"fields":
            if request.items:
                raise CommandError(_REPEATED_FIELDS)
            if position + 2 >= len(argv):
                raise CommandError("ERR FIELDS requires at least numfields and one field argument")
            request.items = _items(argv, position, 1, "ERR Parameter `numFields` should be greater than 0")
            position += 1 + len(request.items)
        elif word in (b"nx", b"xx", b"gt", b"lt"):
            request.flags.add(word)
        else:
            raise _unknown(argv[position])
        position += 1
    if not request.items:
        raise CommandError(_MISSING_FIELDS)
    if len(request.flags) > 1:
        raise CommandError("ERR Multiple condition flags specified")
    return request


def parse_access(argv: list[bytes], now_ms: int, *, sets: bool) -> FieldRequest:
    """Parse HSETEX (if `sets`) or HGETEX. Raises CommandError."""
    request = FieldRequest()
    untimed = b"keepttl" if sets else b"persist"
    position = 2
    while position < len(argv):
        word = argv[position].lower()
        if word == b"fields":
            if request.items:
                raise CommandError(_REPEATED_FIELDS)
            if position + 1 == len(argv):
                raise errors.wrong_arity(argv[0].lower().decode())
            request.items = _items(argv, position, 2 if sets else 1, "ERR invalid number of fields")
            position += 1 + len(request.items)
        elif word in _UNITS or word == untimed:
            if request.deadline_ms is not None or untimed in request.flags:
                raise _only_one(f"EX, PX, EXAT, PXAT or {untimed.upper().decode()}")
            if word == untimed:
                request.flags.add(word)
            elif (position := position + 1) == len(argv):
                raise CommandError("ERR missing expire time")
            else:
                request.deadline_ms = _deadline(argv[0], word, argv[position], now_ms)
        elif sets and word in (b"fnx", b"fxx", b"nx", b"xx"):
            _add_condition(request.flags, word)
        else:
            raise _unknown(argv[position])
        position += 1
    if not request.items:
        raise CommandError(_MISSING_FIELDS)
    return request


def _add_condition(flags: set[bytes], word: bytes) -> None:
    if word in (b"fnx", b"fxx") and flags & {b"fnx", b"fxx"}:
        raise _only_one("FXX or FNX")
    flags.add(word)
    if flags >= {b"nx", b"xx"}:  # Valkey's options, and its error
        raise CommandError(errors.SYNTAX)


def _items(argv: list[bytes], position: int, words_per_field: int, count_error: str) -> list[bytes]:
    """The arguments that belong to the FIELDS token at `position`."""
    end = position + 2 + words_per_field * parse.integer_in(argv[position + 1], 1, parse.INT_MAX, count_error)
    if end > len(argv):
        raise CommandError("ERR wrong number of arguments")
    return argv[position + 2 : end]


def _deadline(name: bytes, unit: bytes, time: bytes, now_ms: int) -> int:
    unit_ms, relative = _UNITS[unit]
    deadline_ms = parse.positive(time, "ERR invalid expire time, must be >= 0") * unit_ms + (now_ms if relative else 0)
    if deadline_ms > MAX_DEADLINE_MS:
        raise errors.invalid_expire(name)
    return deadline_ms


def _unknown(word: bytes) -> CommandError:
    return CommandError(f"ERR unknown argument: {errors.printable(word)}")


def _only_one(options: str) -> CommandError:
    return CommandError(f"ERR Only one of {options} arguments can be specified")
