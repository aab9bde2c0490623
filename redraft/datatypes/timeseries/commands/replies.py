"""Builds the replies that have samples. In RESP2, a value is a simple string in a notation of its own."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import TYPE_CHECKING, Any

from redraft.commands.command import Reply
from redraft.commands.unfinished import Steps
from redraft.datatypes.timeseries.chunks import Sample
from redraft.resp.doubles import format_double
from redraft.resp.encoder import encode
from redraft.resp.reply import ByProtocol, Encoded, Map, Status

if TYPE_CHECKING:
    from redraft.datatypes.timeseries.columns import Block
    from redraft.datatypes.timeseries.ranges import Result

VALUES_PER_STEP = 512
_PLAIN_BELOW = 1 << 52
_NOT_FINITE = {b"nan": b"NaN", b"inf": b"Infinity", b"-inf": b"-Infinity"}


def value_text(value: float) -> bytes:
    """A value for RESP2: its shortest digits, with an exponent if it is below 1, or is large and would need padding.

    >>> [value_text(value) for value in (100.0, 1.5, -0.025, 1.5e16, 12345678901234568.0)]
    [b'100', b'1.5', b'-2.5E-2', b'1.5E16', b'12345678901234568']
    """
    text = b"%r" % value
    if 1 <= abs(value) < _PLAIN_BELOW or value == 0:
        return text.removesuffix(b".0")
    if text in _NOT_FINITE:
        return _NOT_FINITE[text]
    sign = b"-" if value < 0 else b""
    mantissa, _, power = text.removeprefix(b"-").partition(b"e")
    whole, _, fraction = mantissa.partition(b".")
    digits = (whole + fraction).lstrip(b"0")
    exponent = int(power or 0) + len(digits) - len(fraction) - 1
    digits = digits.rstrip(b"0")
    if exponent == len(digits) - 1:
        return sign + digits
    return b"%b%bE%d" % (sign, b"%b.%b" % (digits[:1], digits[1:]) if len(digits) > 1 else digits, exponent)


def sample_reply(sample: Sample | None) -> Reply:
    """One sample, or an empty array."""
    return [] if sample is None else [sample[0], ByProtocol(Status(value_text(sample[1])), sample[1])]


def _slices(result: Result) -> Iterator[Block]:
    for block in result:
        rows = max(1, VALUES_PER_STEP // block.values.shape[1])
        for start in range(0, len(block.times), rows):
            yield block.take(slice(start, start + rows))


def _structured(result: Result) -> ByProtocol:
    rows: list[Any] = [
        *chain.from_iterable(zip(times.tolist(), *values.T.tolist(), strict=True) for times, values in result)
    ]
    return ByProtocol([[row[0], *map(Status, map(value_text, row[1:]))] for row in rows], [*map(list, rows)])


def _encoded_rows(block: Block, protocol: int) -> bytes:
    width = block.values.shape[1]
    mark = b"," if protocol == 3 else b"+"
    form = b"*%d\r\n:%%d\r\n" % (width + 1) + (mark + b"%b\r\n") * width
    texts = [map(format_double if protocol == 3 else value_text, column) for column in block.values.T.tolist()]
    return b"".join(map(form.__mod__, zip(block.times.tolist(), *texts, strict=True)))


def _encode_result(result: Result, protocol: int, pieces: list[bytes]) -> Steps:
    pieces.append(b"*%d\r\n" % sum([len(block.times) for block in result]))
    for number, block in enumerate(_slices(result)):
        if number:
            yield
        pieces.append(_encoded_rows(block, protocol))


def range_reply(result: Result, protocol: int) -> Steps:
    """The reply for one series. With a protocol, it is encoded in steps."""
    if not protocol:
        return _structured(result)
    pieces: list[bytes] = []
    yield from _encode_result(result, protocol, pieces)
    data = b"".join(pieces)
    return Encoded(data, data)


def last_samples_reply(count: int, entries: Iterable[tuple[bytes, Reply, Sample | None]], protocol: int) -> Steps:
    """The reply for `count` series, each with its name, labels and sample. With a protocol, it is encoded in steps."""
    parts = ((name, [labels, sample_reply(sample)]) for name, labels, sample in entries)
    if not protocol:
        by_name = Map(parts)
        return ByProtocol([[name, *rest] for name, rest in by_name], by_name)
    pieces = [(b"%%%d\r\n" if protocol == 3 else b"*%d\r\n") % count]
    for name, rest in parts:
        pieces.append(encode(name, 3) + encode(rest, 3) if protocol == 3 else encode([name, *rest], 2))
        yield
    data = b"".join(pieces)
    return Encoded(data, data)


Entry = tuple[bytes, Reply, list[Map], "Result"]
"""The name of a series or group, its labels, the maps that only RESP3 has, and its rows."""


def ranges_reply(entries: list[Entry], protocol: int) -> Steps:
    """Like `range_reply`, for several series."""
    if not protocol:
        parts = [(name, labels, details, _structured(result)) for name, labels, details, result in entries]
        return ByProtocol(
            [[name, labels, rows.resp2] for name, labels, _, rows in parts],
            Map([(name, [labels, *details, rows.resp3]) for name, labels, details, rows in parts]),
        )
    pieces = [(b"%%%d\r\n" if protocol == 3 else b"*%d\r\n") % len(entries)]
    for name, labels, details, result in entries:
        if protocol == 3:
            pieces += (
                encode(name, 3),
                b"*%d\r\n" % (2 + len(details)),
                *[encode(each, 3) for each in (labels, *details)],
            )
        else:
            pieces += (b"*3\r\n", encode(name, 2), encode(labels, 2))
        yield from _encode_result(result, protocol, pieces)
        yield
    data = b"".join(pieces)
    return Encoded(data, data)
