"""Finds the recorded requests in a leader's batch, and plans their replies up to the last write.

Later reads need no record: their sender can repeat them.
"""

from __future__ import annotations

from redraft.commands.command import Kind
from redraft.commands.table import CommandTable
from redraft.node.clients.recording import Recording
from redraft.node.clients.session import Segment, Session
from redraft.node.replica.access.shard_access import WaitReceiver
from redraft.resp.elements import count_replies, replies
from redraft.shard.batch import Batch, EffectReplay
from redraft.shard.cold_keys import command_of
from redraft.shard.plan_builder import PlanBuilder
from redraft.shard.reply_plans import maybe_encoded

MAX_LOGGED_READ_BYTES = 1024
"""For a larger reply, the read is logged instead."""

Calls = tuple[Segment | WaitReceiver, int, int, int]
"""An owner, with the item, start and end of some of its calls."""


def recorded_calls(batch: Batch) -> dict[Session, list[Calls]]:
    """The calls of each proxy session that has a recording."""
    found: dict[Session, list[Calls]] = {}
    for item, run in enumerate(batch.items):
        start = 0
        for owner, count in run.recipients:
            if (type(owner) is Segment or type(owner) is WaitReceiver) and owner.session.forwarding.recording:
                found.setdefault(owner.session, []).append((owner, item, start, start + count))
            start += count
    return found


def plan_replies(table: CommandTable, batch: Batch) -> bytes:
    """The encoded reply plan of a batch; empty if it needs none."""
    if not (found := recorded_calls(batch)):
        return b""
    builder = PlanBuilder(batch)
    for session, calls in found.items():
        while calls:
            owner, item, start, end = calls.pop()
            if (end := builder.end_of_effects(item, start, end)) > start:
                calls.append((owner, item, start, end))
                _add_request(table, builder, batch, session, calls)
                break
    return builder.finish()


def _add_request(table: CommandTable, builder: PlanBuilder, batch: Batch, session: Session, calls: list[Calls]) -> None:
    recording = session.forwarding.recording
    assert recording is not None
    if recording.planned is not None and recording.planned[0].index is not None:
        recording.logged = recording.planned[1]
    builder.begin(recording.request, session.protocol, recording.logged)
    segments, previous = [*recording.segments], calls[0][0]
    at = segments.index(previous) if segments else 0
    if session.out and not (at or recording.logged) and sum(map(len, session.out)) <= MAX_LOGGED_READ_BYTES:
        builder.add_known(earlier := b"".join(session.out), count_replies(earlier))
    elif at or session.out:
        _add_earlier(table, builder, session, recording, _uncovered(session, recording, segments[:at]))
    for owner, item, start, end in calls:
        while owner is not previous:  # the replies in between were immediate
            at += 1
            for reply in replies(b"".join((previous := segments[at]).parts)):
                builder.add_known(reply)
        builder.add_calls(item, start, end)
    recording.planned = batch, builder.end()


def _uncovered(session: Session, recording: Recording, segments: list[Segment]) -> list[bytes | None]:
    """The replies in a session's output and these segments that no entry covers; None for each pending one."""
    elements, count = recording.skipped
    found: list[bytes | None] = [*replies(b"".join(session.out[elements:]))]
    if count + len(found) <= recording.logged:
        recording.skipped = len(session.out), count + len(found)
    for segment in segments:
        if segment.batch is None:
            found += replies(b"".join(segment.parts))
            continue
        is_refused = segment.batch.index is None and bool(segment.batch.data or segment.batch.plan)
        for owner, item, start, end in recorded_calls(segment.batch).get(session, ()):
            command = segment.batch.items[item].command
            if owner is segment and isinstance(command, EffectReplay) and not is_refused:
                found += [maybe_encoded([reply], session.protocol) for reply in command.replies[start:end]]
            elif owner is segment:
                found += [None] * (end - start)
    return found[recording.logged - count :]


def _add_earlier(
    table: CommandTable, builder: PlanBuilder, session: Session, recording: Recording, found: list[bytes | None]
) -> None:
    """Add the replies that precede the batch. To keep their order, only the last reads can be executed again."""
    argvs, known = recording.commands[recording.logged : recording.logged + len(found)], len(found)
    for position in reversed(range(len(found))):
        command = command_of(table, argvs[position])
        if command is None or command.kind is not Kind.DATA_READ or command.is_scripting:
            break
        if (reply := found[position]) is None or len(reply) > MAX_LOGGED_READ_BYTES:
            known = position
    for reply in found[:known]:
        builder.add_known(reply)
    for argv in argvs[known:]:
        builder.add_repeated_read(argv, session.database)
