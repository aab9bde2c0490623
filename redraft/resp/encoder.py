"""Encodes reply values as RESP2 or RESP3 (`resp.reply` has the mapping).

A composite reply is collected as a list of lines and joined once, so a long array is copied only once. One loop handles
the common element types; the others are dispatched through a table.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from itertools import chain
from typing import Any

from redraft.errors import CommandError
from redraft.resp.doubles import format_double
from redraft.resp.reply import (
    OK,
    Attribute,
    BigNumber,
    ByProtocol,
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
_NULL_LINE = (b"", b"", b"$-1", b"_")
_SMALL_INTS = [b":%d\r\n" % n for n in range(1024)]
_SMALL_INT_LINES = [b":%d" % n for n in range(256)]
_BULK_HEADERS = [b"$%d" % n for n in range(1024)]

MANY_STRINGS = 32
"""Minimum array length at which it pays to check for strings of one length, such as IDs, which need only a join."""
_ARRAY_HEADERS = [b"*%d" % n for n in range(MANY_STRINGS)]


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
    if kind is Status:
        return b"+%b\r\n" % value.text
    if kind is CommandError:
        return encode_error(value.text)
    if kind is Encoded:
        encoded: bytes = value.resp3 if protocol == 3 else value.resp2
        return encoded
    out: list[bytes] = []
    _elements(out, (value,), protocol)
    out.append(b"")
    return b"\r\n".join(out)


def encode_all(values: list[Any], protocol: int) -> bytes:
    """Encode and concatenate replies, with fast paths for runs of OK or errors."""
    first = values[0]
    if len(values) == 1:
        return encode(first, protocol)
    if first is OK and values[-1] is OK and values.count(OK) == len(values):
        return ENCODED_OK * len(values)
    if type(first) is CommandError and list(map(type, values)).count(CommandError) == len(values):
        return encode_errors([value.args[0] for value in values])
    out: list[bytes] = []
    _elements(out, values, protocol)
    out.append(b"")
    return b"\r\n".join(out)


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


def encode_error(text: str) -> bytes:
    """Encode an error reply, replacing line breaks with spaces."""
    return b"-%b\r\n" % text.replace("\r", " ").replace("\n", " ").encode("latin-1", "replace")


def _elements(out: list[bytes], values: Iterable[Any], protocol: int) -> None:
    """Append the lines of each value to `out`, without their terminators."""
    for value in values:
        if value is None:
            out.append(_NULL_LINE[protocol])
        elif (kind := type(value)) is bytes:
            size = len(value)
            out.append(_BULK_HEADERS[size] if size < 1024 else b"$%d" % size)
            out.append(value)
        elif kind is int:
            out.append(_SMALL_INT_LINES[value] if 0 <= value < 256 else b":%d" % value)
        elif kind is list and len(value) < MANY_STRINGS:
            out.append(_ARRAY_HEADERS[len(value)])
            _elements(out, value, protocol)
        elif kind is Status:
            out.append(b"+" + value.text)
        elif kind is float:
            text = format_double(value)
            if protocol == 3:
                out.append(b"," + text)
            else:
                out.append(_BULK_HEADERS[len(text)])
                out.append(text)
        else:
            (_ENCODERS.get(kind) or _inherited_encoder(kind))(out, value, protocol)


def _inherited_encoder(kind: type) -> Callable[[list[bytes], Any, int], None]:
    for base, encoder in _ENCODERS.items():
        if issubclass(kind, base):
            return encoder
    raise TypeError(f"cannot encode {kind.__name__} as a reply")


def _sequence(out: list[bytes], sign: bytes, values: Collection[Any], protocol: int) -> None:
    out.append(b"%b%d" % (sign, len(values)))
    if len(values) >= MANY_STRINGS:
        try:
            sizes = set(map(len, values))
            if len(sizes) == 1 and (size := sizes.pop()) < 1024:
                # `join` raises TypeError at the first non-string element, such as a nested array.
                out += (_BULK_HEADERS[size], (b"\r\n$%d\r\n" % size).join(values))
                return
        except TypeError:
            pass  # mixed element types
    _elements(out, values, protocol)


def _error(out: list[bytes], value: CommandError, protocol: int) -> None:
    out.append(encode_error(value.text)[:-2])


def _nil_array(out: list[bytes], value: NilArray, protocol: int) -> None:
    out.append(b"_" if protocol == 3 else b"*-1")


def _bool(out: list[bytes], value: bool, protocol: int) -> None:
    if protocol == 3:
        out.append(b"#t" if value else b"#f")
    else:
        out.append(b":1" if value else b":0")


def _double_text(out: list[bytes], value: DoubleText, protocol: int) -> None:
    out.append(b"," + value.text if protocol == 3 else b"$%d\r\n%b" % (len(value.text), value.text))


def _map(out: list[bytes], value: list[tuple[Any, Any]], protocol: int) -> None:
    out.append(b"%%%d" % len(value) if protocol == 3 else b"*%d" % (2 * len(value)))
    _elements(out, chain.from_iterable(value), protocol)


def _nested_pairs(out: list[bytes], value: list[tuple[Any, Any]], protocol: int) -> None:
    out.append(b"*%d" % len(value))
    for pair in value:
        out.append(b"*2")
        _elements(out, pair, protocol)


def _pairs(out: list[bytes], value: Pairs, protocol: int) -> None:
    (_nested_pairs if protocol == 3 else _map)(out, value, protocol)


def _pair_map(out: list[bytes], value: PairMap, protocol: int) -> None:
    (_map if protocol == 3 else _nested_pairs)(out, value, protocol)


def _set(out: list[bytes], value: SetReply, protocol: int) -> None:
    _sequence(out, b"~" if protocol == 3 else b"*", value, protocol)


def _push(out: list[bytes], value: Push, protocol: int) -> None:
    _sequence(out, b">" if protocol == 3 else b"*", value, protocol)


def _pushes(out: list[bytes], value: Pushes, protocol: int) -> None:
    for each in value:
        _push(out, each, protocol)


def _preceded(out: list[bytes], value: Preceded, protocol: int) -> None:
    _elements(out, (value.before, value.reply) if protocol == 3 else (value.reply,), protocol)


def _by_protocol(out: list[bytes], value: ByProtocol, protocol: int) -> None:
    _elements(out, (value.resp3 if protocol == 3 else value.resp2,), protocol)


def _encoded(out: list[bytes], value: Encoded, protocol: int) -> None:
    if encoded := encode(value, protocol):
        out.append(encoded[:-2])


def _attribute(out: list[bytes], value: Attribute, protocol: int) -> None:
    out.append(b"|%d" % len(value))
    _elements(out, chain.from_iterable(value), protocol)


def _array(out: list[bytes], value: Any, protocol: int) -> None:
    _sequence(out, b"*", value, protocol)


def _verbatim(out: list[bytes], value: Verbatim, protocol: int) -> None:
    if protocol == 3:
        out.append(b"=%d\r\n%b:%b" % (len(value.text) + 4, value.form.encode("latin-1"), value.text))
    else:
        out.append(b"$%d\r\n%b" % (len(value.text), value.text))


def _big_number(out: list[bytes], value: BigNumber, protocol: int) -> None:
    text = value.value if isinstance(value.value, bytes) else b"%d" % value.value
    out.append(b"(%b" % text if protocol == 3 else b"$%d\r\n%b" % (len(text), text))


def _bytearray(out: list[bytes], value: bytearray, protocol: int) -> None:
    _elements(out, (bytes(value),), protocol)


_ENCODERS: dict[type, Callable[[list[bytes], Any, int], None]] = {
    CommandError: _error,
    NilArray: _nil_array,
    bool: _bool,
    DoubleText: _double_text,
    Map: _map,
    Pairs: _pairs,
    PairMap: _pair_map,
    SetReply: _set,
    Push: _push,
    Pushes: _pushes,
    Preceded: _preceded,
    ByProtocol: _by_protocol,
    Encoded: _encoded,
    Attribute: _attribute,
    list: _array,
    tuple: _array,
    Verbatim: _verbatim,
    BigNumber: _big_number,
    bytearray: _bytearray,
}
