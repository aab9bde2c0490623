"""Executes the commands that involve both ends of a compaction rule as calls with one key each (`commands.links`).

These calls are `REDRAFT SERIES-HEAD key`, which reads a header, and the *steps*, `REDRAFT SERIES key operation ...`.
`commands/steps.py` has their handlers. Steps are logged, and are the effects for standbys.

A rule counts only if its destination names its source. So deleting or overwriting either key ends the rule, although
the other key is not changed. A source drops such a rule when it next closes a bucket, or when it would refuse a
TS.DEL.

A reply starts with the `fingerprint` of its call, so that a predicted reply of another call is not acted on.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import wraps
from typing import Any
from zlib import crc32

import msgspec

from redraft.commands.links import LinkedCalls
from redraft.datatypes.timeseries import errors
from redraft.datatypes.timeseries.rules import Rule
from redraft.datatypes.timeseries.series import Header
from redraft.errors import CommandError
from redraft.resp.reply import OK

STEP = b"SERIES"
HEAD = b"SERIES-HEAD"

# The operations of steps, besides the names of the commands that write samples.
CLOSE = b"CLOSE"
"""`source timestamp value`: store a closed bucket in a destination."""
UPDATE = b"UPDATE"
"""Like `CLOSE`, for a bucket that was computed again."""
ERASE = b"ERASE"
"""`source from to`: delete buckets of a destination."""
COMPACTIONS = (CLOSE, UPDATE, ERASE)
CAUSED = b"CAUSED"
"""`fingerprint ...`: changes nothing. As an effect, it follows a write to a source and identifies that write's steps
for the compactions. Only `replica_order` uses it."""
INEXACT = b"INEXACT"
"""Changes nothing. As an effect, it precedes a write after which Redis's rules would compute other buckets."""
ADD_RULE = b"ADD-RULE"
"""`destination aggregator duration alignment`"""
DROP_RULE = b"DROP-RULE"
"""`destination`"""
FORGET_RULE = b"FORGET-RULE"
"""Like `DROP_RULE`, for a rule that no longer counts."""
SET_SOURCE = b"SET-SOURCE"
"""`[source [former-key ...]]`. Only `replica_order` uses the former keys: the other ends of links that have ended, and
would otherwise forbid the rule."""
SET_LINKS = b"SET-LINKS"
"""`links`: replace the source and the rules, without an event."""
REDIRECT = b"REDIRECT"
"""`old new`: follow the renaming of the key at the other end of a link."""

Links = tuple[bytes | None, tuple[Rule, ...]]
decode_links = msgspec.msgpack.Decoder(Links).decode
_decode_header = msgspec.msgpack.Decoder(Header).decode


class _UnknownReplyError(Exception):
    """A reply is needed that only the next probe can supply."""


def follower[Calls: LinkedCalls](function: Callable[[Calls, list[bytes]], Any]) -> Callable[[Calls, list[bytes]], Any]:
    """Adapt a function that uses `contents` to be a `Links.follow`."""

    @wraps(function)
    def follow(calls: Calls, argv: list[bytes]) -> Any:
        try:
            return function(calls, argv)
        except _UnknownReplyError:
            return 0  # a prediction, which lets later commands share the probe

    return follow


def fingerprint(argv: list[bytes]) -> int:
    """Identifies a call."""
    return crc32(b" ".join(argv[2:]))


def contents(calls: LinkedCalls, reply: Any, fingerprints: Iterable[int]) -> list[Any]:
    """What follows the fingerprint of a reply, which must be one of those given. Raises the reply if it is an error."""
    if isinstance(reply, list) and reply and reply[0] in fingerprints:
        return reply[1:]
    raise _UnknownReplyError if calls.is_predicting else reply


def step(key: bytes, *words: bytes) -> list[bytes]:
    """The call of a step."""
    return [b"REDRAFT", STEP, key, *words]


def put_call(operation: bytes, bucket: Rule, source: bytes, value: float) -> list[bytes]:
    """The step that stores the value of a rule's open bucket."""
    return step(bucket.destination, operation, source, b"%d" % bucket.open_ms, b"%r" % value)


def erase_call(rule: Rule, source: bytes, from_ms: int, to_ms: int) -> list[bytes]:
    """The step that deletes a range of a rule's destination."""
    return step(rule.destination, ERASE, source, b"%d" % from_ms, b"%d" % to_ms)


def unlink_call(key: bytes) -> list[bytes]:
    """The step that removes the source and the rules of a series. It ignores other values."""
    return step(key, SET_LINKS, msgspec.msgpack.encode((None, ())))


def step_for_redis(argv: list[bytes]) -> list[list[bytes]]:
    """Convert a step for a Redis replica, which maintains the other end of a rule by itself."""
    _, _, key, operation, *words = argv
    if operation.startswith(b"TS."):
        return [[operation, key, *words]]
    if operation == FORGET_RULE:
        return [[b"TS.INFO", key]]  # makes Redis drop the rule too, which could otherwise refuse a TS.DEL
    if operation == ADD_RULE:
        return [[b"TS.CREATERULE", key, words[0], b"AGGREGATION", *words[1:]]]
    return [[b"TS.DELETERULE", key, *words]] if operation == DROP_RULE else []


def _write(calls: LinkedCalls, argv: list[bytes]) -> Any:
    """Execute a write and return its reply, which may be a prediction. Raises the reply if it is an error."""
    if isinstance(reply := calls.call(argv), CommandError) and not calls.is_predicting:
        raise reply
    return reply


# Reading the other ends.


def heads(calls: LinkedCalls, keys: Iterable[bytes]) -> dict[bytes, Header | str]:
    """For each key its header, whose tail has only the last sample, or else the error for a command that needs one."""
    argvs = {key: [b"REDRAFT", HEAD, key] for key in keys}
    replies = [calls.call(argv) for argv in argvs.values()]
    found: dict[bytes, Header | str] = {}
    for (key, argv), reply in zip(argvs.items(), replies, strict=True):
        exists, data = contents(calls, reply, [fingerprint(argv)])
        found[key] = _decode_header(data) if data else errors.WRONG_TYPE if exists else errors.NO_KEY
    return found


def required(head: Header | str) -> Header:
    """The header in a result of `heads`. Raises CommandError if there is none."""
    if isinstance(head, str):
        raise CommandError(head)
    return head


def linked_keys(header: Header) -> list[bytes]:
    """The keys that a series names."""
    return [*([] if header.source is None else [header.source]), *[rule.destination for rule in header.rules]]


def confirmed(key: bytes, header: Header, others: dict[bytes, Header | str]) -> Links:
    """The links of a series that count, given the `heads` of its `linked_keys`."""
    source = None if header.source is None else others[header.source]
    has_source = isinstance(source, Header) and source.rule_for(key) is not None
    rules = [rule for rule in header.rules if isinstance(end := others[rule.destination], Header) and end.source == key]
    return header.source if has_source else None, tuple(rules)


# Writes.


@follower
def write_samples(calls: LinkedCalls, argv: list[bytes]) -> Any:
    """Execute a command that writes the samples of one key, and pass its changes on to that key's compactions."""
    key = argv[1]
    call = step(key, argv[0].upper(), *argv[2:])
    with calls.all_or_nothing():
        reply, changes = contents(calls, calls.call(call), [fingerprint(call)])
        ended = [change[2] for change in changes if _write(calls, change) == [fingerprint(change), 0]]
        for destination in dict.fromkeys(ended):
            _write(calls, step(key, FORGET_RULE, destination))
    return reply


def forget_ended_rules(calls: LinkedCalls, key: bytes) -> bool:
    """Drop the rules of a series that no longer count, and return whether it had any."""
    header = required(heads(calls, [key])[key])
    _, rules = confirmed(key, header, heads(calls, linked_keys(header)))
    ended = {rule.destination for rule in header.rules} - {rule.destination for rule in rules}
    for destination in sorted(ended):
        _write(calls, step(key, FORGET_RULE, destination))
    return bool(ended)


def write_each(calls: LinkedCalls, argv: list[bytes]) -> list[Any]:
    """Execute TS.MADD sample by sample."""
    replies = []
    for start in range(1, len(argv), 3):
        try:
            replies.append(write_samples(calls, [argv[0], *argv[start : start + 3]]))
        except CommandError as error:
            replies.append(error.as_reply())
    return replies


def create_rule(calls: LinkedCalls, source_key: bytes, rule: Rule) -> Any:
    """Add a rule. Raises CommandError if it would form a chain, or give its destination a second source."""
    key = rule.destination
    ends = heads(calls, [source_key, key])
    source = required(ends[source_key])
    ends |= heads(calls, linked_keys(source))
    if confirmed(source_key, source, ends)[0] is not None:
        raise CommandError(errors.SOURCE_HAS_SOURCE)
    destination = required(ends[key])
    ends |= heads(calls, linked_keys(destination))
    other_source, rules = confirmed(key, destination, ends)
    if rules:
        raise CommandError(errors.DESTINATION_HAS_RULE)
    if other_source is not None:
        raise CommandError(errors.DESTINATION_HAS_SOURCE)
    settings = rule.aggregator.word, b"%d" % rule.duration_ms, b"%d" % rule.align_ms
    former = sorted({*linked_keys(Header(source=source.source)), *linked_keys(destination)} - {source_key, key})
    with calls.all_or_nothing():
        for former_key in former:
            if ends[former_key] == errors.NO_KEY:  # a Redis replica has an expired key until it is deleted
                _write(calls, [b"DEL", former_key])
        _write(calls, step(source_key, ADD_RULE, key, *settings))
        _write(calls, step(key, SET_SOURCE, source_key, *former))
    return OK


def delete_rule(calls: LinkedCalls, source_key: bytes, key: bytes) -> Any:
    """Remove a rule. Raises CommandError if there is none."""
    ends = heads(calls, [source_key, key])
    destination = ends[key]
    rule = required(ends[source_key]).rule_for(key)
    if rule is None or not isinstance(destination, Header) or destination.source != source_key:
        raise CommandError(errors.NO_RULE)
    with calls.all_or_nothing():
        _write(calls, step(source_key, DROP_RULE, key))
        _write(calls, step(key, SET_SOURCE))
    return OK


@follower
def rename(calls: LinkedCalls, argv: list[bytes]) -> Any:
    """Execute a RENAME or RENAMENX that will succeed once its series has no links, and keep its rules."""
    _, old, new = argv
    header = required(heads(calls, [old])[old])
    header.update_rules()
    others = heads(calls, linked_keys(header)) | {new: errors.NO_KEY, old: errors.NO_KEY}
    source, rules = confirmed(old, header, others)
    with calls.all_or_nothing():
        _write(calls, unlink_call(old))
        reply = _write(calls, argv)
        _write(calls, step(new, SET_LINKS, msgspec.msgpack.encode((source, rules))))
        for key in linked_keys(Header(source=source, rules=rules)):
            _write(calls, step(key, REDIRECT, old, new))
    return reply
