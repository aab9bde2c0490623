"""Mutation testing of the simulator: seeded bugs that it must detect.

A mutation replaces text in a copy of the sources. Each text must occur exactly once; otherwise the source has changed
and the mutation needs an update. Seeds run in order until one ends in a violation, and that seed must pass without the
bug. A single run cannot reveal a dependency on hash order, because all simulated nodes share one process, so such bugs
are detected by comparing runs under two hash seeds.

A bug without a scenario runs under the profile `core`, which leaves out optional workloads, so adding a workload
invalidates no seed in `mutation_seeds.json`.

A `deadline` is a value of `time.monotonic()`, or None for no limit. A search that reaches it is undecided: it raises
`subprocess.TimeoutExpired`, and the bug counts neither as found nor as surviving. So a slow machine causes no failure.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import cache
from importlib.util import cache_from_source
from pathlib import Path

from sim.seeded_bugs.cache_mutations import CACHE_MUTATIONS
from sim.seeded_bugs.caching_mutations import CACHING_MUTATIONS
from sim.seeded_bugs.failover_mutations import FAILOVER_MUTATIONS
from sim.seeded_bugs.field_mutations import FIELD_MUTATIONS
from sim.seeded_bugs.lock_mutations import LOCK_MUTATIONS
from sim.seeded_bugs.move_mutations import MIGRATION_MUTATIONS
from sim.seeded_bugs.mutation import Mutation
from sim.seeded_bugs.page_mutations import PAGE_MUTATIONS
from sim.seeded_bugs.queue_mutations import QUEUE_MUTATIONS
from sim.seeded_bugs.quiescence_mutations import QUIESCENCE_MUTATIONS
from sim.seeded_bugs.search_mutations import SEARCH_MUTATIONS
from sim.seeded_bugs.shard_mutations import SHARD_MUTATIONS
from sim.seeded_bugs.sick_mutations import SICK_MUTATIONS
from sim.seeded_bugs.standby_mutations import STANDBY_MUTATIONS
from sim.seeded_bugs.transaction_mutations import TRANSACTION_MUTATIONS

MAX_SEEDS = 150
SEEDS_FILE = "tests/sim/seeded_bugs/mutation_seeds.json"
"""The seed that last detected each bug, where its search starts. An outdated entry only costs time."""
STALE_NAME_ERRORS = ("AttributeError", "NameError", "UnboundLocalError")
"""Exceptions that indicate a broken mutation rather than a detected bug."""
COPIED = (
    "redraft", "tests/sim", "tests/oracle", "tests/linearizability", "tests/support", "tests/upgrade",
    "tools/in_venv.py", "tools/simulate",
)  # fmt: skip


class MutationError(Exception):
    """A mutation does not match the source, or its result is invalid."""


MUTATIONS = (
    *SHARD_MUTATIONS,
    *MIGRATION_MUTATIONS,
    *QUIESCENCE_MUTATIONS,
    *SICK_MUTATIONS,
    *QUEUE_MUTATIONS,
    *CACHING_MUTATIONS,
    *TRANSACTION_MUTATIONS,
    *LOCK_MUTATIONS,
    *FAILOVER_MUTATIONS,
    *CACHE_MUTATIONS,
    *PAGE_MUTATIONS,
    *SEARCH_MUTATIONS,
    *FIELD_MUTATIONS,
    *STANDBY_MUTATIONS,
    Mutation("vote-not-synced", "a vote is sent before it is durable", (
        ("raft/member.py", "ready.must_sync = True", "ready.must_sync = bool(ready.entries or ready.snapshot)"),
        ("node/ready/ready_loop.py", "is_one_phase = False\n", "raft.advance(ready)\n"),
    )),
    Mutation("founders-do-not-wait", "an initial member participates before all the others have accepted it", (
        ("node/peers/bootstrap.py", "self.in_progress = bool(self.awaited)", "pass"),
    ), only="wipe"),
    Mutation("votes-twice", "a member votes for every candidate in a term", (
        ("raft/member.py", "free = self._vote == message.sender or (self._vote == NO_NODE and not has_leader)",
         "free = True"),
    )),
    Mutation("votes-for-the-ignorant", "a vote is granted without comparing logs", (
        ("raft/member.py", " and self._is_log_up_to_date(message)", ""),
    )),
    Mutation("old-terms-by-count", "entries of old terms are committed by counting replicas (section 5.4.2)", (
        ("raft/leader.py", "if index <= log.committed or index < self.first_index:", "if index <= log.committed:"),
    )),
    Mutation("no-noop", "a new leader serves immediately, without appending a no-op", (
        ("raft/leader.py", "self.first_index = Index(log.last_index + 1)", "self.first_index = Index(0)"),
        ("raft/leader.py", 'self.append(b"", EntryKind.NOOP)', "pass"),
    )),
    Mutation("leader-counts-what-is-not-synced", "the leader counts its own entries before their fsync", (
        ("raft/leader.py", "return self._log.stable", "return self._log.last_index"),
    )),
    Mutation("ack-before-fsync", "acknowledgements are sent before the fsync", (
        ("raft/member.py", "ready.messages = self._messages", "ready.urgent = [*ready.urgent, *self._messages]"),
    )),
    Mutation("commit-beyond-the-match", "a heartbeat commits entries that the follower may not have", (
        ("raft/leader.py", "commit = Index(min(progress.match, self._log.applying))", "commit = self._log.applying"),
        ("raft/follower.py", "commit = message.commit", "commit = min(message.commit, log.last_index)"),
        ("raft/follower.py", "not (message.commit_term and log.contradicts(commit, message.commit_term))", "True"),
    ), only="cascade break"),
    Mutation("commit-without-a-term", "a heartbeat without a commit term commits unverified entries", (
        ("raft/follower.py", "commit = min(commit, self.matched)", "pass"),
        ("node/transport/watermarks.py", "end.term == known.entry_term", "False"),  # as with an older leader
    ), scenario="reverted-tail"),
    Mutation("loss-by-length-alone", "a rollback brings back replaced entries, which hide a lost write", (
        ("node/transport/watermarks.py", "end.term == known.entry_term", "False"),
    ), scenario="lost-replacement"),
    Mutation("entry-term-not-recorded", "a leader does not record that a follower acknowledged an entry of its term", (
        ("raft/member.py", "self._amnesia.peer_entry_terms[member] = leader.term", "pass"),
    ), scenario="deposed-witness"),
    Mutation("forgetful-votes", "an amnesiac member votes based on its own log", (
        ("raft/member.py", "if not self._amnesia.may_vote_for(end):", "if False:"),
        ("raft/member.py", "if self.amnesiac and not self._amnesia.can_campaign:", "if False:"),
    )),
    Mutation("voter-without-witnesses", "one of two voters commits with a third that the other does not know", (
        ("sharding/placement/reconciler.py", "change = joint_if_needed(raft.conf, change)", "pass"),
    ), only="change_members narrow_change", profiles="light idle two-nodes"),
    Mutation("forgetful-is-believed", "state loss is not detected when a node restarts", (
        ("node/peers/peer_watermarks.py", "if report.amnesiac or has_lost_state(watermark.starts, group, known):",
         "if report.amnesiac:"),
        ("node/peers/amnesia.py", "and has_lost_state(self._history.starts, report.group, report.of_receiver):",
         "and False:"),
    ), only="betray"),
    Mutation("outsiders-get-no-progress", "nodes outside a shard learn late of a write that a voter lacks", (
        ("node/peers/watermark_sender.py", "outside.remove(candidates[self._witness_turn % len(candidates)])", "pass"),
    ), scenario="outside-witness"),
    Mutation("copies-are-let-in", "a copy of a data directory is admitted alongside the original", (
        ("node/peers/fencing.py",
         "if self._duplicate_link(peer, run_id) is not None or self._duplicate_reports(peer, run_id):",
         "if False:"),
    ), only="copy"),
    Mutation("overtaken-goes-on", "a process superseded by a copy keeps trusting its old state", (
        ("node/peers/amnesia.py", "and is_superseded(self._history.starts, report.of_receiver):", "and False:"),
    ), only="copy"),
    Mutation("everysec-forgets-votes", "appendfsync everysec also skips the fsync of term and vote", (
        ("node/ready/ready_loop.py", 'appendfsync == "always" or self.ready.forces_sync', 'appendfsync == "always"'),
    )),
    Mutation("lease-too-long", "a lease outlasts the followers' promises", (
        ("raft/leader.py", "return max(0, promise_ms - drift_ms)", "return max(0, 2 * (promise_ms - drift_ms))"),
        ("raft/leader.py", "now_ms + lease_ms)", "now_ms + 2 * lease_ms)"),
    )),
    Mutation("lease-by-own-settings", "a lease uses the leader's timeout instead of the followers'", (
        ("raft/leader.py", "if message.promise_ms != NOT_REPORTED:", "if False:"),
    ), only="cascade", profiles="light mixed-timeouts"),
    Mutation("lease-while-handing-over", "a leader keeps its lease during a leadership transfer", (
        ("raft/leader.py", "return -1 if self._timeout_now_sent or self._log.committed",
         "return -1 if self._log.committed"),
    ), only="late_hand_over"),
    Mutation("given-up-hand-over", "a follower still votes in a transfer that it knows was aborted", (
        ("raft/promise.py", "(terms_ahead > 1 or transfer_id >= self._aborted_transfers)", "True"),
    )),
    Mutation("lease-of-answers-before-giving-up", "aborting a transfer restores the lease immediately", (
        ("raft/leader.py", "self._rounds.revoke_leases()", "pass"),
    ), only="late_hand_over"),
    Mutation("acknowledged-while-syncing", "messages that await an fsync are sent while it is in progress", (
        ("raft/member.py",
         "            urgent = [queued for queued in self._messages if isinstance(queued, HeartbeatReply)]\n"
         "            if urgent:\n"
         "                self._messages = "
         "[queued for queued in self._messages if not isinstance(queued, HeartbeatReply)]\n",
         "            urgent, self._messages = self._messages, urgent\n"),
    )),
    Mutation("read-without-quorum", "a leader, possibly deposed, serves reads without a lease", (
        ("node/replica/leadership.py", "FOREVER_NS if alone else", "FOREVER_NS if True else"),
    ), only="late_read doze"),
    Mutation("lease-of-the-latest-round", "a reply to an old heartbeat renews the lease from the newest round", (
        ("raft/rounds.py", "_began_ms[number % MAX_ROUNDS] if", "_began_ms[self.newest % MAX_ROUNDS] if"),
    ), only="lag"),
    Mutation("restart-forgets-its-promise", "a restarted member ignores its promise not to vote", (
        ("raft/member.py", "VotePromise(hard_state.promise_ms, ticks)", "VotePromise(hard_state.promise_ms, 0)"),
    ), only="promise"),
    Mutation("restart-forgets-its-vote", "a restarted member forgets its vote", (
        ("raft/member.py", "self._vote = hard_state.vote", "self._vote = NO_NODE"),
    ), only="revote", profiles="light no-pre-vote"),
    Mutation("previous-entry-not-compared", "a follower appends without checking the previous entry's term", (
        ("raft/log.py", "        if not self.matches(prev_index, prev_term):\n            return None",
         "        if prev_index > self.last_index:\n            return None"),
    ), only="cascade"),
    Mutation("follower-reads-too-early", "a follower reads before it has applied the read index", (
        ("node/forwarding/read_index.py", "if index_round.index is not None and index_round.index <= applied",
         "if index_round.index is not None"),
    )),
    Mutation("watch-does-nothing", "EXEC ignores watched keys", (
        ("node/dispatch/transaction.py", "spoiled = self._state.watches.must_abort(session, self._state.state_ms)",
         "spoiled = False"),
    )),
    Mutation("applied-twice-after-restart", "the image records an applied index that is one too low", (
        ("shard/shard.py",
         "point = FlushPoint(self.applied, meta)",
         "point = FlushPoint(structs.replace(self.applied, index=Index(max(self.flushed, self.applied.index - 1))),"
         " meta)"),
    )),
    Mutation("flush-of-now", "a flush writes current values, not those at its index", (
        ("keyspace/flush.py", "            if key not in self.saved:", "            if False:"),
        ("keyspace/flush.py", "            if key not in saved:", "            if False:"),
    ), only="rush flush kill"),
    Mutation("flush-without-sets", "keys written by a batch of SETs are not flushed", (
        ("keyspace/database.py", "        self.dirty_strings.update(zip(keys, values, strict=True))\n", ""),
    )),
    Mutation("image-without-waiters", "images and snapshots lose blocked clients", (
        ("keyspace/keyspace.py", "            keyspace.waiters.add(waiter)", "            pass"),
    )),
    Mutation("snapshot-without-meta", "installing a snapshot does not update the applied index and membership", (
        ("shard/shard.py", "        self.applied = applied\n        self._time_ms = max(",
         "        self._time_ms = max("),
    ), only="change_members", profiles="light short-logs"),
    Mutation("snapshot-without-members", "installing a snapshot does not restore Raft's membership", (
        ("raft/follower.py", "self._confs.restore(meta.index, meta.conf)", "pass"),
    ), only="change_members flush"),
    Mutation("waiters-by-history", "the order of a database's blocked clients depends on earlier ones", (
        ("keyspace/waiters.py",
         "        for waiter in sorted(self.in_order(), key=lambda waiter: waiter.local):\n"
         "            if waiter.database == database:\n"
         "                for key in waiter.keys:\n"
         "                    self.touch(database, key)\n",
         "        self._touched.update(dict.fromkeys(db_key for db_key in self.by_key if db_key[0] == database))\n"),
    ), only="history"),
    Mutation("generation-by-history", "FLUSHDB of an empty database depends on the replica's unflushed keys", (
        ("keyspace/keyspace.py", "        if old is None or not old.size:\n",
         "        if old is None or not (old.size or old.dirty or old.dirty_strings):\n"),
    ), only="history"),
    Mutation("waits-not-ended", "a new leader does not unblock the clients of earlier terms", (
        ("node/replica/access/blocking.py", "self._access.locks.log(argv, 0, whole_shard(), may_wait=False)", "pass"),
    )),
    Mutation("log-cut-too-far", "the log is compacted beyond the image", (
        ("node/replica/flush/log_retention.py", "shard_log.shard.flushed - self._settings.log_retain_entries",
         "min(shard_log.shard.applied.index, shard_log.shard.flushed + 3)"),
    )),
    Mutation("reads-hide-by-the-clock", "a leader's reads hide expired keys before the expiry is logged", (
        ("shard/read_clock.py", "        context.clock_ms = max(now_ms, context.now_ms)\n",
         "        context.clock_ms = context.now_ms = max(now_ms, context.now_ms)\n"),
    ), only="expire", profiles="light wall-time"),
    Mutation("time-goes-back", "entry timestamps may decrease", (
        ("shard/shard.py", "header = structs.replace(header, time_ms=time_ms)", "pass"),
    ), scenario="locked-expiry"),
    Mutation("stamps-its-own-wall-clock", "a leader timestamps entries with its own wall clock", (
        ("node/ready/ready_loop.py", "shard.propose(now_ms, everything=everything)",
         "shard.propose(self._node.clock.now_ms(), everything=everything)"),
    )),
    Mutation("leads-by-its-own-wall-clock", "a new leader steps the replicated clock to its wall clock", (
        ("node/replica/shard_clock.py",
         "        if self.state.is_set:\n            return\n        time_ns = self.now_ns(now_ns)\n",
         "        time_ns = max(self.now_ns(now_ns), self._node.clock.now_ms() * MS)\n"),
        ("node/replica/shard_clock.py", "agreed=span is not None and span.is_narrow())",
         "agreed=span is not None and span.is_narrow()) if not self.state.is_set else self.state.set(time_ns, now_ns)"),
    )),
    Mutation("leaps-to-one-clock", "after a full restart, only the first leader's wall clock sets the time", (
        ("node/replica/shard_clock.py", "return self._node.clock.now_ms() * MS if span is None else span.low_ns",
         "return self._node.clock.now_ms() * MS"),
    ), only="blackout wall_jump", profiles="light wrong-clocks"),
    Mutation("leaps-with-a-majority", "the replicated clock is stepped to the majority time instead of slewed", (
        ("shard/state_clock.py", "self._offset_ns += min(low_ns - time_ns, max_ns)",
         "self._offset_ns += low_ns - time_ns"),
    )),
    Mutation("leads-with-a-wrong-clock", "a leader with a skewed wall clock does not transfer leadership", (
        ("node/replica/leadership.py", "if walls.is_skewed and self._shard.raft.leader is not None and",
         "if False and"),
    )),
    Mutation("expire-by-local-clock", "each replica expires keys by its local clock", (
        ("shard/executor.py", "self.write_context.begin(header.time_ms, header.seed,",
         "self.write_context.begin(1_700_000_000_000 + self._monotonic_ns() // 1_000_000, header.seed,"),
    )),
    Mutation("image-forgets-thresholds", "images and snapshots lose the encoding thresholds", (
        ("keyspace/keyspace.py", "keyspace.thresholds = meta.thresholds", "pass"),
    ), only="setting kill", profiles="light short-logs frequent-faults"),
    Mutation("encodings-not-kept", "a record omits that its collection uses the larger encoding", (
        ("values/codec.py", "tag = value.tag | HAS_GROWN if", "tag = value.tag if"),
        ("values/packed.py", "tag if value.compact else tag | HAS_GROWN", "tag"),
    ), scenario="stored-encoding"),
    Mutation("local-randomness", "each replica uses its own random seed", (
        ("shard/executor.py", "self.write_context.begin(header.time_ms, header.seed,",
         "self.write_context.begin(header.time_ms, self._monotonic_ns(),"),
    )),
    Mutation("set-order", "the choice of a set member depends on Python's hash order", (
        ("values/set.py", "        member = self.members[position]\n",
         "        member = list(set(self.members))[position]\n"),
    ), by_hash=True),
    Mutation("sessions-at-the-leader", "a forwarded transaction's session commands run on the leader", (
        ("node/dispatch/transaction_plan.py", "            if not command.needs_leader:", "            if False:"),
    )),
    Mutation("reads-by-an-old-look-at-the-lease", "the lease is not rechecked during a long tick", (
        ("node/replica/leadership.py", "        if now_ns >= self.lease_until_ns:\n            self.refresh()\n", ""),
    ), scenario="parked-leader"),
    Mutation("backlog-by-the-index", "a read index also covers commands that arrived after it was requested", (
        ("node/forwarding/forwarder.py", "self._dispatcher.route(session, commands, None, permit)",
         "self._dispatcher.route(session, commands + later, None, permit)\n        later = []"),
    ), only="late_index", profiles="light idle"),
    Mutation("bytes-left-lying", "a follower ignores a client's input that follows a read", (
        ("node/forwarding/read_index.py", "            if waited:  # else", "            if later:  # else"),
        ("node/sessions/registry.py", "if session.backlog or session.unread or session.parser.error is not None:",
         "if session.backlog:"),
    )),
    Mutation("bundles-mixed-up", "the replies of a request batch go to the wrong clients", (
        ("node/forwarding/request_batcher.py", "(self._registry, replies, ", "(self._registry, replies[::-1], "),
    )),
    Mutation("shared-replies-unordered", "the replies of a request batch stay in the order of the request", (
        ("node/forwarding/request_batcher.py", "if batch.sent_order:", "if False:"),
    ), scenario="shared-replies"),
    Mutation("returned-calls-run-twice", "the leader returns shared calls that it has started", (
        ("node/forwarding/shared_calls.py", "        return len(argvs)\n", "        return reads\n"),
    ), profiles="gateways"),
    Mutation("reads-mixed-up", "the replies of a read batch go to the wrong clients", (
        ("node/dispatch/read_batcher.py", "in zip(sessions, replies, strict=True):",
         "in zip(sessions, replies[::-1], strict=True):"),
    )),
    Mutation("pulse-excuses-nobody", "a stalled node is treated as failed despite its keepalives", (
        ("node/transport/liveness.py", "        if is_stalled or keepalive.receiving:\n", "        if False:\n"),
    ), only="hold_up"),
    Mutation("stopped-by-a-database", "a replica stops when an entry refers to a database that it lacks", (
        ("node/commands/connection.py", "context.shard_ctx.databases()", "context.node.settings.databases"),
        ("shard/executor.py", "return self._refuse(command, argvs)", 'raise StorageError("no such database")'),
    ), only="databases"),
    Mutation("log-words-of-clients", "clients may send internal log commands", (
        ("commands/table.py", "sub is not None and sub.internal and not internal", "False"),
    )),
    Mutation("level-of-the-newest", "a feature level is enabled as soon as one node supports it", (
        ("cluster/table.py", "return min((record.level", "return max((record.level"),
        ("cluster/table.py", "if record.level < change.level:", "if False:"),
        ("cluster/table.py", "        assert self.level <= self.common_level()\n", ""),
    )),
    Mutation("vote-needed-of-the-gone", "a departing node is removed from the metadata while still a voter", (
        ("sharding/placement/reconciler.py", "if raft.conf.is_voter(leaving):", "if False:"),
    )),
    Mutation("scripts-do-not-wait", "a script runs speculatively while earlier writes are in flight", (
        ("shard/shard.py", "len(self._in_flight) > self._steps_in_flight or ", ""),
        ("shard/shard.py", "        if self.batch.speculative:\n            return False\n", ""),
        ("shard/shard.py", "FULL_BYTES = 32 * 1024", "FULL_BYTES = 1"),
    )),
    Mutation("trials-leave-traces", "a script's speculative changes to a collection are not rolled back", (
        ("keyspace/undo_log.py", "value if change_tracking.maybe_track(value) else value.copy()", "value"),
        ("keyspace/undo_log.py", "if value is copy and type(value) is not bytearray:", "if False:"),
        ("keyspace/undo_log.py", "if value is copy and type(value) is bytearray:", "if False:"),
    )),
    Mutation("scripts-get-another-seed", "speculative execution and apply use different random seeds", (
        ("shard/speculation.py", "entry.EntryHeader(time_ms, seed,", "entry.EntryHeader(time_ms, seed + 1,"),
    )),
    Mutation("blind-writes-unseen", "a script does not see an earlier script's blind writes in its batch", (
        ("shard/speculation.py", "        for effect in self._blind:\n", "        for effect in self._blind[:0]:\n"),
    ), only="rush", profiles="light busy registers scripts"),
    Mutation("effects-cut-short", "only the first write of a script is logged", (
        ("shard/effects.py", "        for effect in writes:\n", "        for effect in writes[:1]:\n"),
        ("shard/effects.py", "calls += len(writes)", "calls += 1"),
    )),
    Mutation("killed-after-writing", "SCRIPT KILL stops a script that has written, and keeps its writes", (
        ("node/scripts/busy_script.py", "        if self._has_written():\n", "        if False:\n"),
    ), only="long_script"),
    Mutation("done-again", "a retried idempotent write is executed again", (
        ("node/commands/once.py", "    if record is not None:\n", "    if False:\n"),
    )),
    Mutation("image-without-receipts", "images and snapshots lose idempotency records", (
        ("keyspace/keyspace.py", "return Flush(parts, writer, ", "return Flush(parts[:-1], writer, "),
    )),
    Mutation("receipts-too-short", "idempotency records expire after 100 ms", (
        ("node/commands/once.py", "scripts.settings.once_window * 1000", "100"),
    )),
    Mutation("damaged-image-stays", "a node does not rebuild an image that it found corrupt", (
        ("node/replica/flush/image_repair.py", "        self.needs_rebuild = True\n", ""),
    ), only="damage_image"),
    Mutation("applies-past-corruption", "a replica keeps applying entries after a failed cold read", (
        ("node/replica/flush/replica_repair.py", "        else:\n            self._shard.halt()\n", ""),
    ), only="damage_cold", profiles="cold"),
    Mutation("new-image-of-changes", "a rebuilt image contains only recently changed keys", (
        ("shard/shard.py", "        self.keyspace.dirty_all()\n", ""),
    ), only="damage_image kill"),
    Mutation("log-cut-before-the-image", "a corrupt log is compacted past its gap before the image covers it", (
        ("node/replica/flush/flusher.py", "if self.gap_end <= flushed:", "if True:"),
    ), only="damage_log"),
    Mutation("gap-stays", "a gap in a corrupt log does not trigger a flush", (
        ("node/loop/log_repair.py", "shard_ctx.flusher.cover_gap(starts[group].index)", "pass"),
    ), only="damage_log stop"),
    Mutation("drops-and-counts", "a node that drops corrupt entries does not become amnesiac", (
        ("node/loop/log_repair.py", "        self._state_loss.on_entries_dropped(group, had)\n", ""),
    ), only="lose_entries"),
    Mutation("copy-counts-at-once", "a node acknowledges entries that only its unfinished log rebuild has", (
        ("node/loop/tick.py", "self.log_repair.hold(persists)\n            return False\n", "pass\n"),
    ), only="damage_log"),
    Mutation("proof-without-secret", "the peer handshake does not use the cluster secret", (
        ("node/base/credentials.py", "hmac.new(key, text,", 'hmac.new(b"", text,'),
    ), only="stranger"),
    Mutation("anybody-joins", "a node can join without the cluster secret", (
        ("node/transport/handshake.py", "hmac.new(secret, ", 'hmac.new(b"", '),
    ), only="stranger"),
    Mutation("messages-overtake", "messages published in one tick reach peers in reverse order", (
        ("features/pubsub/order.py", "for published in messages:", "for published in reversed(messages):"),
    )),
    Mutation("messages-twice", "published messages are sent to peers twice", (
        ("node/transport/outbox.py", "queue.published.append(published)", "queue.published.extend([published] * 2)"),
    )),
)  # fmt: skip


def copy_sources(root: Path, copy: Path) -> None:
    """Copy the simulator's sources with their bytecode, so that Python recompiles only modified files."""
    ignore = shutil.ignore_patterns("__pycache__")
    for name in COPIED:
        source, target = root / name, copy / name
        target.parent.mkdir(parents=True, exist_ok=True)
        if source.is_dir():
            shutil.copytree(source, target, ignore=ignore)
        else:
            shutil.copy2(source, target)
        for path in source.rglob("*.py"):
            compiled = Path(cache_from_source(str(path)))
            if compiled.exists():
                beside = (copy / path.relative_to(root)).parent / "__pycache__"
                beside.mkdir(exist_ok=True)
                shutil.copy2(compiled, beside / compiled.name)


def mutate(root: Path, mutation: Mutation, copy: Path) -> None:
    """Copy the simulator's sources and inject the bug. Raises MutationError."""
    copy_sources(root, copy)
    for file, text, replacement in mutation.changes:
        path = copy / "redraft" / file
        found = path.read_text()
        if found.count(text) != 1:
            raise MutationError(f"{mutation.name}: {file} has {found.count(text)} matches, expected 1: {text}")
        path.write_text(found.replace(text, replacement))


def simulate(
    copy: Path, *arguments: str, hash_seed: str = "0", deadline: float | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a copy's own simulator."""
    environment = {**os.environ, "REDRAFT_TOOL": "1", "PYTHONHASHSEED": hash_seed}
    if copy != Path(__file__).resolve().parents[3]:
        environment.pop("PYTHONPYCACHEPREFIX", None)  # delete a copy's bytecode together with the copy
    elif "PYTHONPYCACHEPREFIX" not in environment:
        environment["PYTHONDONTWRITEBYTECODE"] = "1"  # keep the checkout clean
    environment.pop("PYTHONPATH", None)
    command = [sys.executable, str(copy / "tools" / "simulate"), *arguments]
    seconds_left = None if deadline is None else max(0.0, deadline - time.monotonic())
    return subprocess.run(command, capture_output=True, text=True, env=environment, timeout=seconds_left, check=False)


def find(
    copy: Path, mutation: Mutation, first_seed: int = 1, max_seeds: int = MAX_SEEDS, deadline: float | None = None
) -> tuple[int, str]:
    """Return the number of seeds run until the first violation (0 if none), and its message. Raises MutationError."""
    seeds = f"{first_seed}-{first_seed + max_seeds - 1}"
    done = simulate(copy, "--seeds", seeds, *mutation.arguments, "--stop-at-first", deadline=deadline)
    lines = [line for line in done.stdout.splitlines() if line.startswith("seed ")]
    if done.returncode == 0:
        return 0, ""
    if not lines or "VIOLATION" not in lines[-1]:
        raise MutationError(f"the simulator crashed:\n{done.stdout[-500:]}\n{done.stderr[-2000:]}")
    violation = lines[-1].partition("VIOLATION ")[2].partition(";")[0][:110]
    if violation.startswith(STALE_NAME_ERRORS):
        raise MutationError(f"{mutation.name}: the replacement may use an outdated name: {violation}")
    return len(lines), violation


def depends_on_hashes(copy: Path, mutation: Mutation, seed: int, deadline: float | None) -> bool:
    """Whether a seed's run differs between two hash seeds."""
    arguments = ("--seeds", str(seed), *mutation.arguments)
    runs = [simulate(copy, *arguments, hash_seed=hash_seed, deadline=deadline) for hash_seed in ("1", "2")]
    first, second = (re.findall(r"; ([0-9a-f]{16}) ", each.stdout) for each in runs)
    return first != second


@cache
def passes(root: Path, seed: int, arguments: tuple[str, ...], deadline: float | None) -> bool:
    """Whether a seed passes on the unmodified sources. Many mutations share a seed and its arguments."""
    return simulate(root, "--seeds", str(seed), *arguments, deadline=deadline).returncode == 0


def detect(root: Path, mutation: Mutation, first_seed: int, deadline: float | None) -> tuple[int, str]:
    """Return a seed that detects the bug (0 if none), and its violation. Raises MutationError.

    The search starts at `first_seed` and wraps around after `MAX_SEEDS`.
    """
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory)
        mutate(root, mutation, copy)
        for seeds in filter(None, (range(first_seed, MAX_SEEDS + 1), range(1, first_seed))):
            if mutation.by_hash:
                seed = next((each for each in seeds if depends_on_hashes(copy, mutation, each, deadline)), 0)
                violation = "runs differ with the hash seed"
            else:
                count, violation = find(copy, mutation, seeds.start, len(seeds), deadline)
                seed = seeds[count - 1] if count else 0
            if not seed:
                continue
            if not passes(root, seed, mutation.arguments, deadline) or (
                mutation.by_hash and depends_on_hashes(root, mutation, seed, deadline)
            ):
                raise MutationError(f"seed {seed} ends in a violation without {mutation.name}, too")
            return seed, violation
    return 0, ""


def share(text: str) -> list[str]:
    """Return the names in the share "K/N": every Nth bug, starting at the Kth. Raises ValueError."""
    number, count = map(int, text.split("/"))
    if not 1 <= number <= count <= len(MUTATIONS):
        raise ValueError(f"there is no share {text}")
    return [mutation.name for mutation in MUTATIONS[number - 1 :: count]]


def check_mutations(
    root: Path,
    names: list[str],
    report: Callable[[str], None],
    *,
    jobs: int = 1,
    record: bool = False,
    deadline: float | None = None,
) -> int:
    """Check the named mutations, or all if `names` is empty. `record` saves their seeds. Returns the exit status."""
    if unknown := sorted(set(names) - {mutation.name for mutation in MUTATIONS}):
        report(f"unknown mutations: {', '.join(unknown)}")
        return 1
    seeds: dict[str, int] = json.loads((root / SEEDS_FILE).read_text())
    missed = []
    undecided = []
    chosen = [mutation for mutation in MUTATIONS if not names or mutation.name in names]
    pool = ThreadPoolExecutor(jobs)
    try:
        searches = {pool.submit(detect, root, each, seeds.get(each.name, 1), deadline): each for each in chosen}
        for search in as_completed(searches):
            mutation = searches[search]
            try:
                seed, violation = search.result()
                failure = f"NOT FOUND within {MAX_SEEDS} seeds: {mutation.description}"
            except MutationError as error:
                seed, failure = 0, f"ERROR: {error}"
            except subprocess.TimeoutExpired:
                undecided.append(mutation.name)
                report(f"{mutation.name:34} UNDECIDED at the time limit")
                continue
            if not seed:
                missed.append(mutation.name)
                report(f"{mutation.name:34} {failure}")
                continue
            report(f"{mutation.name:34} found by seed {seed:3}: {violation}")
            if record:
                seeds[mutation.name] = seed
                (root / SEEDS_FILE).write_text(json.dumps(seeds, indent=2, sort_keys=True) + "\n")
    finally:
        pool.shutdown(cancel_futures=True)
    found = len(chosen) - len(missed) - len(undecided)
    report(f"{found} of {len(chosen)} mutations found" + (f"; not {missed}" if missed else ""))
    if undecided:
        report(f"to finish the search: tools/simulate --mutations {' '.join(sorted(undecided))}")
    return 1 if missed else 0
