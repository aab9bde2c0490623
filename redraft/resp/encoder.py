"""Encodes reply values as RESP2 or RESP3 (`resp.reply` has the mapping).

bytes, int, None and Status take a fast path; other types are dispatched through a table. Fragments are collected in one
list and joined once, so a long array is copied only once.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import hiredis

from redraft.errors import CommandError
from redraft.resp.reply import (
    OK,
    Attribute,
    BigNumber,
    DoubleText,
    Encoded,
    Map,
    NilArray,
    PairMap,
    Pairs,
    Preceded,
    Push,
    Pushes,
    SetReply,
    Status,
    Verbatim,
)

ENCODED_OK = b"+OK\r\n"
_NULL = (b"", b"", b"$-1\r\n", b"_\r\n")
_NULL_ARRAY = (b"", b"", b"*-1\r\n", b"_\r\n")
_SMALL_INTS = [b":%d\r\n" % n for n in range(1024)]
_BULK_HEADERS = [b"$%d\r\n" % n for n in range(1024)]

MANY_STRINGS = 16
"""Minimum array length at which checking for all-string elements pays off. hiredis encodes such arrays; if the strings
have equal lengths, as IDs often do, a plain join is twice as fast again."""


def encode(value: Any, protocol: int) -> bytes:
    """Encode one reply. `protocol` is 2 or 3. Raises TypeError for an unsupported type."""
    kind = type(value)
    if kind is bytes:
        return b"$%d\r\n%b\r\n" % (len(value), value)
    if value is OK:
        return ENCODED_OK
    if kind is int:
        return _SMALL_INTS[value] if 0 <= value < 1024 else b":%d\r\n" % value
    if value is None:
        return _NULL[protocol]
    if kind is CommandError:
        return encode_error(value.text)
    if kind is Status:
        return b"+%b\r\n" % value.text
    out: list[bytes] = []
    encode_into(out, value, protocol)
    return b"".join(out)


def encode_all(values: list[Any], protocol: int) -> bytes:
    """Encode and concatenate replies, with fast paths for runs of OK, strings, integers or errors."""
    if len(values) == 1:
        return encode(values[0], protocol)
    if values[0] is OK and values[-1] is OK and values.count(OK) == len(values):
        return ENCODED_OK * len(values)
    if type(values[0]) is bytes and list(map(type, values)).count(bytes) == len(values):
        packed: bytes = hiredis.pack_command(tuple(values))  # an array; its header is stripped below
        return packed[packed.index(b"\n") + 1 :]
    if type(values[0]) is int and list(map(type, values)).count(int) == len(values):
        return b":%d\r\n" * len(values) % tuple(values)
    if type(values[0]) is CommandError and list(map(type, values)).count(CommandError) == len(values):
        return encode_errors([value.args[0] for value in values])
    return b"".join(encode_each(values, protocol))


def encode_errors(texts: list[str]) -> bytes:
    """Encode and concatenate one or more error replies."""
    whole = "".join(texts)
    if "\r" in whole or "\n" in whole:
        return b"".join([encode_error(text) for text in texts])
    return b"-%b\r\n" % "\r\n-".join(texts).encode("latin-1", "replace")


def encode_each(values: list[Any], protocol: int) -> list[bytes]:
    """Encode each reply separately."""
    null = _NULL[protocol]
    return [
        b"$%d\r\n%b\r\n" % (len(value), value) if type(value) is bytes
        else null if value is None
        else encode(value, protocol)
        for value in values
    ]  # fmt: skip


def encode_into(out: list[bytes], value: Any, protocol: int) -> None:
    """Append the encoded fragments of a reply to `out`."""
    kind = type(value)
    if kind is bytes:
        size = len(value)
        out += (_BULK_HEADERS[size] if size < 1024 else b"$%d\r\n" % size, value, b"\r\n")
    elif kind is int:
        out.append(_SMALL_INTS[value] if 0 <= value < 1024 else b":%d\r\n" % value)
    elif value is None:
        out.append(_NULL[protocol])
    elif kind is list:
        _sequence(out, b"*", value, protocol)
    else:
        encoder = _ENCODERS.get(kind)
        if encoder is None:
            for base, candidate in _ENCODERS.items():
                if isinstance(value, base):
                    encoder = candidate
                    break
            else:
                raise TypeError(f"cannot encode {kind.__name__} as a reply")
        encoder(out, value, protocol)


def _sequence(out: list[bytes], sign: bytes, values: Any, protocol: int) -> None:
    headers = _BULK_HEADERS
    count = len(values)
    if count >= MANY_STRINGS:
        try:
            sizes = set(map(len, values))
            if len(sizes) == 1 and (size := sizes.pop()) < 1024:
                header = headers[size]
                # `join` raises TypeError at the first non-string element, such as a nested array.
                out += (b"%b%d\r\n%b" % (sign, count, header), (b"\r\n" + header).join(values), b"\r\n")
                return
            if sign == b"*" and list(map(type, values)).count(bytes) == count:
                out.append(hiredis.pack_command(tuple(values)))
                return
        except TypeError:
            pass  # mixed element types
    out.append(b"%b%d\r\n" % (sign, count))
    for value in values:
        if type(value) is bytes:
            size = len(value)
            out += (headers[size] if size < 1024 else b"$%d\r\n" % size, value, b"\r\n")
        else:
            encode_into(out, value, protocol)


def format_double(number: float) -> bytes:
    """Format a double like Redis 7.0: up to 17 significant digits, and no exponent for integers that fit."""
    if math.isinf(number):
        return b"inf" if number > 0 else b"-inf"
    if math.isnan(number):
        return b"nan"
    if number == int(number) and abs(number) < 1e17:
        return b"-0" if number == 0 and math.copysign(1.0, number) < 0 else b"%d" % int(number)
    return f"{number:.17g}".encode()


def _status(out: list[bytes], value: Status, protocol: int) -> None:
    out.append(b"+%b\r\n" % value.text)


def _error(out: list[bytes], value: CommandError, protocol: int) -> None:
    out.append(encode_error(value.text))


def encode_error(text: str) -> bytes:
    """Encode an error reply, replacing line breaks with spaces."""
    return b"-%b\r\n" % text.replace("\r", " ").replace("\n", " ").encode("latin-1", "replace")


def _nil_array(out: list[bytes], value: NilArray, protocol: int) -> None:
    out.append(_NULL_ARRAY[protocol])


def _bool(out: list[bytes], value: bool, protocol: int) -> None:
    if protocol == 3:
        out.append(b"#t\r\n" if value else b"#f\r\n")
    else:
        out.append(b":1\r\n" if value else b":0\r\n")


def _float(out: list[bytes], value: float, protocol: int) -> None:
    text = format_double(value)
    out.append(b",%b\r\n" % text if protocol == 3 else b"$%d\r\n%b\r\n" % (len(text), text))


def _double_text(out: list[bytes], value: DoubleText, protocol: int) -> None:
    out.append(b",%b\r\n" % value.text if protocol == 3 else b"$%d\r\n%b\r\n" % (len(value.text), value.text))


def _map(out: list[bytes], value: Map, protocol: int) -> None:
    out.append(b"%%%d\r\n" % len(value) if protocol == 3 else b"*%d\r\n" % (2 * len(value)))
    for key, item in value:
        encode_into(out, key, protocol)
        encode_into(out, item, protocol)


def _pairs(out: list[bytes], value: Pairs, protocol: int) -> None:
    if protocol == 3:
        _sequence(out, b"*", [list(pair) for pair in value], protocol)
    else:
        _sequence(out, b"*", [item for pair in value for item in pair], protocol)


def _pair_map(out: list[bytes], value: PairMap, protocol: int) -> None:
    if protocol == 3:
        _map(out, Map(value), protocol)
    else:
        _sequence(out, b"*", [list(pair) for pair in value], protocol)


def _set(out: list[bytes], value: SetReply, protocol: int) -> None:
    _sequence(out, b"~" if protocol == 3 else b"*", value, protocol)


def _push(out: list[bytes], value: Push, protocol: int) -> None:
    _sequence(out, b">" if protocol == 3 else b"*", value, protocol)


def _pushes(out: list[bytes], value: Pushes, protocol: int) -> None:
    for each in value:
        _push(out, each, protocol)


def _preceded(out: list[bytes], value: Preceded, protocol: int) -> None:
    if protocol == 3:
        encode_into(out, value.before, protocol)
    encode_into(out, value.reply, protocol)


def _encoded(out: list[bytes], value: Encoded, protocol: int) -> None:
    out.append(value.resp3 if protocol == 3 else value.resp2)


def _attribute(out: list[bytes], value: Attribute, protocol: int) -> None:
    out.append(b"|%d\r\n" % len(value))
    for pair in value:
        for item in pair:
            encode_into(out, item, protocol)


def _array(out: list[bytes], value: Any, protocol: int) -> None:
    _sequence(out, b"*", value, protocol)


def _verbatim(out: list[bytes], value: Verbatim, protocol: int) -> None:
    if protocol == 3:
        out.append(b"=%d\r\n%b:%b\r\n" % (len(value.text) + 4, value.form.encode("latin-1"), value.text))
    else:
        out.append(b"$%d\r\n%b\r\n" % (len(value.text), value.text))


def _big_number(out: list[bytes], value: BigNumber, protocol: int) -> None:
    text = value.value if isinstance(value.value, bytes) else b"%d" % value.value
    out.append(b"(%b\r\n" % text if protocol == 3 else b"$%d\r\n%b\r\n" % (len(text), text))


def _bytearray(out: list[bytes], value: bytearray, protocol: int) -> None:
    encode_into(out, bytes(value), protocol)


_ENCODERS: dict[type, Callable[[list[bytes], Any, int], None]] = {
    Status: _status,
    CommandError: _error,
    NilArray: _nil_array,
    bool: _bool,
    float: _float,
    DoubleText: _double_text,
    Map: _map,
    Pairs: _pairs,
    PairMap: _pair_map,
    SetReply: _set,
    Push: _push,
    Pushes: _pushes,
    Preceded: _preceded,
    Encoded: _encoded,
    Attribute: _attribute,
    list: _array,
    tuple: _array,
    Verbatim: _verbatim,
    BigNumber: _big_number,
    bytearray: _bytearray,
}
