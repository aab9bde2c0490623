"""Dispatches a pipeline of different commands as one unit (`shard.mixed`).

The reads before the first write execute at once, and the other calls join the open batch as one item. A complete
transaction is among them, and leaves no state in the session. Calls that might be rejected are left to the dispatcher.
"""

from __future__ import annotations

from itertools import chain

from redraft.commands.command import Command
from redraft.commands.table import CommandTable
from redraft.node.admission.checks import Admission
from redraft.node.clients.session import Session
from redraft.node.clients.time_slices import CHECK_INTERVAL_NS, MAX_READS_PER_CHECK, PIECE_BYTES, TimeSlices
from redraft.node.replica.access.shard_access import ShardAccess
from redraft.node.replica.memory.memory_quota import MemoryQuota
from redraft.node.replica.memory.write_quota import Verdict, WriteQuota
from redraft.resp.encoder import encode_all
from redraft.shard.entry import pack_all
from redraft.shard.mixed import Mixed
from redraft.shard.shard import Shard

MAX_TRANSACTION_CALLS = 1000
"""A longer transaction is queued in its session."""
MAX_BYTES = 4 * PIECE_BYTES
"""Larger writes are batched one by one, so that the batch can close between them."""


class MixedDispatch:
    """Submits mixed calls to one shard. The caller must hold a read permit."""

    def __init__(
        self,
        shard: Shard,
        table: CommandTable,
        access: ShardAccess,
        admission: Admission,
        memory_quota: MemoryQuota,
        quota: WriteQuota,
        slices: TimeSlices,
    ) -> None:
        self._shard = shard
        self._table = table
        self._access = access
        self._admission = admission
        self._memory_quota = memory_quota
        self._quota = quota
        self._slices = slices

    def dispatch(self, session: Session, chunk: list[list[bytes]], start: int, packed: bytes | None) -> int:
        """Dispatch calls from `start`, at most until the time slice and the output buffer must be checked. Returns
        their number, which may be 0. `packed` is the encoding of the whole chunk, if available."""
        if session.segments and self._shard.has_pending_speculation():
            return 0  # the calls that follow a script may have to be withdrawn from the batch
        argvs = chunk[start : start + MAX_READS_PER_CHECK]
        mixed = self._admission.admit_prefix(session, argvs, CHECK_INTERVAL_NS)
        if mixed is None and len(argvs) == MAX_READS_PER_CHECK:
            argvs = chunk[start : start + MAX_TRANSACTION_CALLS]
            mixed = self._admission.admit_prefix(session, argvs, CHECK_INTERVAL_NS)
        if mixed is None:
            return 0
        logged, commands = mixed.logged, mixed.commands
        if (packed is None or len(packed) > MAX_BYTES) and sum(map(len, chain.from_iterable(logged))) > MAX_BYTES:
            return 0
        if packed is None or logged != chunk:
            packed = pack_all(logged)
        if not self._has_room(packed):
            return 0
        count, reads = len(commands), mixed.leading_reads
        if reads:
            done = self._read(session, commands[:reads], argvs[:reads])
            if done < reads or done == count:
                session.last_command = commands[done - 1]
                return done
            del commands[:reads]
        argvs = argvs[reads:count]
        if mixed.grows and not self._reserve_memory(session, mixed, argvs):
            return reads
        session.last_command = commands[-1]
        self._slices.ends_ns -= mixed.apply_ns
        precedes_script = start + count < len(chunk) and self._is_script(chunk[start + count])
        self._access.write(session, mixed, argvs, packed, precedes_script=precedes_script)
        return count

    def _is_script(self, argv: list[bytes]) -> bool:
        command = self._table.lookup_run([argv])
        return command is not None and command.is_speculative

    def dispatch_whole(self, session: Session, argvs: list[list[bytes]], packed: bytes | None) -> bool:
        """Add calls with a write among them to one entry, unless any might wait or be rejected. Returns whether it did.
        The session must be one that does not wait for locks (`Refusal.SHARED`)."""
        access, mixed = self._access, self._admission.admit_prefix(session, argvs)
        if mixed is None or not mixed.writes or len(mixed.commands) < len(argvs):
            return False
        if access.locks.is_active and access.gate.admit(session, argvs) != len(argvs):
            return False
        if access.prefetch.is_active and any(
            access.prefetch.must_wait(command, [argv], session.database)
            for command, argv in zip(mixed.commands, argvs, strict=True)
        ):
            return False
        if packed is None or mixed.logged != argvs:
            packed = pack_all(mixed.logged)
        if not self._has_room(packed) or (mixed.grows and not self._reserve_memory(session, mixed, argvs)):
            return False
        access.write(session, mixed, [*argvs], packed)
        return True

    def _has_room(self, packed: bytes) -> bool:
        return self._shard.batch.logged_bytes + len(packed) < self._memory_quota.remaining_bytes

    def _read(self, session: Session, commands: list[Command], argvs: list[list[bytes]]) -> int:
        """Execute reads until the time slice ends, or queue them behind a log entry. Returns their number."""
        count = len(argvs)
        replies = self._access.read(
            [(session, count)], Mixed(commands), argvs, session.database, session, until_ns=self._slices.ends_ns
        )
        if replies is None:
            for command in commands:
                self._slices.charge(command)
            return count
        session.out.append(encode_all(replies, session.protocol))
        return len(replies)

    def _reserve_memory(self, session: Session, mixed: Mixed, argvs: list[list[bytes]]) -> bool:
        """Reserve memory for the writes. Returns whether they are certain to fit."""
        calls = [(command, argv, session.database) for command, argv in zip(mixed.commands, argvs, strict=True)]
        return self._quota.admit(calls, may_wait=True) is Verdict.LOG
