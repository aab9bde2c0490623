"""Mutation testing: seeded bugs, and how many seeds the simulator needs to find each.

A mutation is a few text replacements in a copy of the sources. It fails if the text does not occur exactly once, and
must then be updated. Seeds are tried in turn until one finds a violation that the unmodified code does not have.
Dependence on set order is invisible within one process, so such mutations are detected by comparing runs under two hash
seeds.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from importlib.util import cache_from_source
from pathlib import Path

from sim.move_mutations import OF_MOVES
from sim.mutation import Mutation
from sim.quiescence_mutations import OF_REST
from sim.shard_mutations import OF_SHARDS

MAX_SEEDS = 150
COPIED = (
    "redraft", "tests/sim", "tests/oracle", "tests/linearizability", "tests/support", "tools/in_venv.py",
    "tools/simulate",
)  # fmt: skip


class MutationError(Exception):
    """The source is not what the mutation expects."""


MUTATIONS = (
    *OF_SHARDS,
    *OF_MOVES,
    *OF_REST,
    Mutation("vote-not-synced", "a vote is told before it is durable", (
        ("raft/member.py",
         "must_sync = bool(entries) or changes_vote or snapshot is not None",
         "must_sync = bool(entries) or snapshot is not None"),
        ("raft/member.py", "if ready.hard_state is not None and ready.must_sync:", "if ready.hard_state is not None:"),
    )),
    Mutation("founders-do-not-wait", "a founder takes part before all others of its list have let it in", (
        ("node/peers/bootstrap.py", "return bool(self.awaited)", "return False"),
    )),
    Mutation("votes-twice", "a voter grants every candidate of a term its vote", (
        ("raft/member.py",
         "free = self._vote == message.sender or (self._vote == NO_NODE and not watermark)",
         "free = True"),
    )),
    Mutation("votes-for-the-ignorant", "a vote is granted whatever the candidate's log is", (
        ("raft/member.py", " and self._is_log_up_to_date(message)", ""),
    )),
    Mutation("old-terms-by-count", "entries of old terms are committed by counting replicas (section 5.4.2)", (
        ("raft/leader.py", "if index <= log.committed or log.term(index) != self.term:", "if index <= log.committed:"),
    )),
    Mutation("no-noop", "a new leader appends no no-op, and serves at once", (
        ("raft/leader.py", "self.first_index = Index(log.last_index + 1)", "self.first_index = Index(0)"),
        ("raft/leader.py", 'self._append(b"", EntryKind.NOOP)', "pass"),
    )),
    Mutation("leader-counts-what-is-not-synced", "the leader counts its own entries before their fsync", (
        ("raft/leader.py", "return self._log.stable", "return self._log.last_index"),
    )),
    Mutation("ack-before-fsync", "acknowledgements leave before the fsync", (
        ("raft/member.py", "messages, self._messages = self._messages, []",
         "messages, self._messages = [], (urgent.extend(self._messages) or [])"),
    )),
    Mutation("commit-beyond-the-match", "a heartbeat tells of commits that the follower may not have", (
        ("raft/leader.py", "commit = Index(min(progress.match, self._log.applying))", "commit = self._log.applying"),
        ("raft/follower.py", "log, commit = self._log, message.commit",
         "log, commit = self._log, min(message.commit, self._log.last_index)"),
        ("raft/follower.py", "not (message.commit_term and log.contradicts(commit, message.commit_term))", "True"),
    )),
    Mutation("forgetful-votes", "a member that knows that it has forgotten something votes by its own log", (
        ("raft/member.py", "if not self._amnesia.may_vote_for(end):", "if False:"),
        ("raft/member.py", "if self.amnesiac and not self._amnesia.can_campaign:", "if False:"),
    )),
    Mutation("voter-without-witnesses", "one of two voters commits with a third of whom the other has not heard", (
        ("node/placement/reconciler.py", "if table.level >= JOINT_PROMOTION:", "if False:"),
    ), only="change_members narrow_change"),
    Mutation("forgetful-is-believed", "nobody looks whether a node comes back with less than it had promised", (
        ("node/peers/peer_watermarks.py", "if report.amnesiac or has_lost_state(watermark.starts, group, known):", "if report.amnesiac:"),
        ("node/peers/amnesia.py", "and has_lost_state(self._history.starts, report.group, report.of_receiver):", "and False:"),
    ), only="betray"),
    Mutation("copies-are-let-in", "a second copy of a directory is let in beside the first", (
        ("node/peers/fencing.py", "if self._duplicate_link(peer, run_id) is not None or self._duplicate_reports(peer, run_id):", "if False:"),
    ), only="copy"),
    Mutation("overtaken-goes-on", "a process whose place a copy has had goes by what it had heard before", (
        ("node/peers/amnesia.py", "and is_superseded(self._history.starts, report.of_receiver):", "and False:"),
    ), only="copy"),
    Mutation("everysec-forgets-votes", "with appendfsync everysec a term and a vote are not synced either", (
        ("node/shards/ready_loop.py", 'appendfsync == "always" or self.ready.changes_vote', 'appendfsync == "always"'),
    )),
    Mutation("lease-too-long", "a lease lasts longer than its followers' promise", (
        ("raft/leader.py", "return max(0, promise_ms - drift_ms)", "return max(0, 2 * (promise_ms - drift_ms))"),
        ("raft/leader.py", "now_ms + lease_ms)", "now_ms + 2 * lease_ms)"),
    )),
    Mutation("lease-by-own-settings", "a lease counts by the leader's own setting", (
        ("raft/leader.py", "if message.promise_ms != NOT_REPORTED:", "if False:"),
    )),
    Mutation("lease-while-handing-over", "a leader keeps its lease while it hands over", (
        ("raft/leader.py", "return -1 if self._timeout_now_sent or self._log.committed", "return -1 if self._log.committed"),
    )),
    Mutation("given-up-hand-over", "who has answered the leader that gave a hand-over up still takes part in it", (
        ("raft/promise.py", "(terms_ahead > 1 or transfer_id >= self._aborted_transfers)", "True"),
    )),
    Mutation("lease-of-answers-before-giving-up", "a hand-over that is given up gives the lease back at once", (
        ("raft/leader.py", "self._rounds.revoke_leases()", "pass"),
    )),
    Mutation("acknowledged-while-syncing", "what waits for an fsync is said while that is under way", (
        ("raft/member.py",
         "            urgent = [each for each in self._messages if isinstance(each, HeartbeatReply)]\n"
         "            if urgent:\n"
         "                self._messages = [each for each in self._messages if not isinstance(each, HeartbeatReply)]\n",
         "            urgent, self._messages = self._messages, urgent\n"),
    )),
    Mutation("read-without-quorum", "a node that leads, or believes so, serves reads without a lease", (
        ("node/replica/leadership.py", "FOREVER_NS if alone else raft.lease_until_ms * 1_000_000", "FOREVER_NS"),
    )),
    Mutation("lease-of-the-latest-round", "an answer to an old heartbeat renews the lease from the newest one on", (
        ("raft/rounds.py", "_began_ms[number % MAX_ROUNDS] if", "_began_ms[self.newest % MAX_ROUNDS] if"),
    )),
    Mutation("restart-forgets-its-promise", "a member that has started anew votes at once, whatever it had promised", (
        ("raft/member.py", "VotePromise(hard_state.promise_ms, ticks)", "VotePromise(hard_state.promise_ms, 0)"),
    )),
    Mutation("restart-forgets-its-vote", "a member that has started anew does not know for whom it has voted", (
        ("raft/member.py", "self._vote = hard_state.vote", "self._vote = NO_NODE"),
    )),
    Mutation("previous-entry-not-compared", "entries are taken if there is any entry before them, whatever its term", (
        ("raft/log.py", "        if not self.matches(prev_index, prev_term):\n            return None",
         "        if prev_index > self.last_index:\n            return None"),
    )),
    Mutation("follower-reads-too-early", "a follower reads before it has applied the read index", (
        ("node/forwarding/read_index.py", "if each.index is not None and each.index <= applied]", "if each.index is not None]"),
    )),
    Mutation("write-sent-twice", "a write whose outcome is not known is sent again", (
        ("node/forwarding/forwarder.py",
         "            elif request.writes or request.token:\n                self._fail(request, UNKNOWN_OUTCOME)",
         "            elif request.writes:\n                self._hold(request)"),
    )),
    Mutation("watch-does-nothing", "EXEC does not look at watched keys", (
        ("node/dispatch/transaction.py", "spoiled = host.watches.must_abort(session, host.state_ms)", "spoiled = False"),
    )),
    Mutation("applied-twice-after-restart", "the image is told to be of an entry earlier", (
        ("shard/shard.py", "point = FlushPoint(self.applied, self.keyspace.meta())",
         "point = FlushPoint(structs.replace(self.applied, index=Index(max(self.flushed, self.applied.index - 1))),"
         " self.keyspace.meta())"),
    )),
    Mutation("flush-of-now", "a flush writes keys as they are, not as they were at its index", (
        ("keyspace/flush.py", "            if key not in self.saved:", "            if False:"),
        ("keyspace/flush.py", "            if key not in saved:", "            if False:"),
    )),
    Mutation("flush-without-sets", "what a run of SETs left is not written by a flush", (
        ("keyspace/database.py", "        self.dirty_strings.update(zip(keys, values, strict=True))\n", ""),
    )),
    Mutation("image-without-waiters", "an image, and a snapshot, forgets who waits", (
        ("keyspace/keyspace.py", "            keyspace.waiters.add(waiter)", "            pass"),
    )),
    Mutation("snapshot-without-meta", "a snapshot is installed without its meta: of which entry, with which members", (
        ("shard/shard.py", "        self.applied = applied\n        self._time_ms = max(",
         "        self._time_ms = max("),
    )),
    Mutation("snapshot-without-members", "a snapshot is installed without the members that the group has as of it", (
        ("raft/follower.py", "self._confs.restore(meta.index, meta.conf)", "pass"),
    )),
    Mutation("waiters-by-history", "the order of those who wait for a database depends on who waited there before", (
        ("keyspace/waiters.py",
         "        for waiter in sorted(self.by_token.values(), key=lambda waiter: waiter.local):\n"
         "            if waiter.database == database:\n"
         "                self._touched.update(dict.fromkeys((database, key) for key in waiter.keys))\n",
         "        self._touched.update(dict.fromkeys(db_key for db_key in self.by_key if db_key[0] == database))\n"),
    ), only="history"),
    Mutation("generation-by-history", "FLUSHDB of an empty database looks at what this replica has still to write", (
        ("keyspace/keyspace.py", "        if old is None or not old.size:\n",
         "        if old is None or not (old.size or old.dirty or old.dirty_strings):\n"),
    ), only="history"),
    Mutation("waits-not-ended", "a new leader does not end the waits that were begun under earlier ones", (
        ("node/replica/blocking.py", "shard.add_write(None, self._unblock_command, argv, 0)\n", "pass\n"),
    )),
    Mutation("log-cut-too-far", "the log is let go beyond the image", (
        ("node/replica/log_retention.py", "shard_log.shard.flushed - retained",
         "min(shard_log.shard.applied.index, shard_log.shard.flushed + 3)"),
    )),
    Mutation("reads-hide-by-the-clock", "a leader's reads hide what is due by its clock before the log says it", (
        ("shard/read_clock.py", "        context.clock_ms = max(now_ms, context.now_ms)\n",
         "        context.clock_ms = context.now_ms = max(now_ms, context.now_ms)\n"),
    ), only="expire"),
    Mutation("time-goes-back", "an entry's time may be before that of an earlier one", (
        ("shard/shard.py", "if header.time_ms < time_ms:", "if False:"),
    )),
    Mutation("stamps-its-own-wall-clock", "a leader stamps its own wall clock into entries", (
        ("node/shards/ready_loop.py", "shard.propose(node.clocks.now_ms(), everything=everything)",
         "shard.propose(node.clock.now_ms(), everything=everything)"),
    )),
    Mutation("leads-by-its-own-wall-clock", "a new leader leaps to its own wall clock", (
        ("node/replica/shard_clock.py", "        if self.state.is_set:\n            return\n        time_ns = self.now_ns(now_ns)\n",
         "        time_ns = max(self.now_ns(now_ns), self._node.clock.now_ms() * MS)\n"),
        ("node/replica/shard_clock.py", "agreed=span is not None and span.is_narrow())",
         "agreed=span is not None and span.is_narrow()) if not self.state.is_set else self.state.set(time_ns, now_ns)"),
    )),
    Mutation("leaps-to-one-clock", "a cluster that was down as a whole leaps to what its first leader's clock says", (
        ("node/replica/shard_clock.py", "return self._node.clock.now_ms() * MS if span is None else span.low_ns",
         "return self._node.clock.now_ms() * MS"),
    )),
    Mutation("leaps-with-a-majority", "the state's time is not drawn to what a majority's clocks say, but leaps", (
        ("shard/state_clock.py", "self._offset_ns += min(low_ns - time_ns, max_ns)",
         "self._offset_ns += low_ns - time_ns"),
    )),
    Mutation("leads-with-a-wrong-clock", "a node whose wall clock is wrong goes on leading", (
        ("node/replica/shard_clock.py", "if offsets.is_skewed and node.shard.raft.leader is not None and", "if False and"),
    )),
    Mutation("expire-by-local-clock", "keys expire by the clock of whoever applies", (
        ("shard/executor.py", "self.write_context.begin(header.time_ms, header.seed)",
         "self.write_context.begin(1_700_000_000_000 + self._monotonic_ns() // 1_000_000, header.seed)"),
    )),
    Mutation("image-forgets-thresholds", "an image, and a snapshot, forgets where the larger encodings begin", (
        ("keyspace/keyspace.py", "keyspace.thresholds = meta.thresholds", "pass"),
    )),
    Mutation("encodings-not-kept", "a record does not tell that its collection has grown", (
        ("values/codec.py", "tag = value.tag | HAS_GROWN if", "tag = value.tag if"),
    )),
    Mutation("local-randomness", "chance is drawn on each replica", (
        ("shard/executor.py", "self.write_context.begin(header.time_ms, header.seed)",
         "self.write_context.begin(header.time_ms, self._monotonic_ns())"),
    )),
    Mutation("set-order", "a member of a set is taken in the order of a Python set", (
        ("values/set.py", "        member = self.members[position]\n",
         "        member = list(set(self.members))[position]\n"),
    ), by_hash=True),
    Mutation("sessions-at-the-leader", "a transaction's session commands are executed where it is passed on to", (
        ("node/dispatch/transaction_plan.py", "            if not command.needs_leader:", "            if False:"),
    )),
    Mutation("reads-by-an-old-look-at-the-lease", "in a long tick the lease is not looked at again", (
        ("node/replica/leadership.py", "        if now_ns >= self.lease_until_ns:\n            self.refresh()\n", ""),
    ), only="late_read"),
    Mutation("backlog-by-the-index", "what a session sends behind a read that waits for an index is read by it too", (
        ("node/forwarding/forwarder.py", "node.dispatcher.route(session, commands, None, permit)",
         "node.dispatcher.route(session, commands + later, None, permit)\n        later = []"),
    ), only="late_index"),
    Mutation("bytes-left-lying", "what a follower's client has sent behind a read is not looked at", (
        ("node/forwarding/read_index.py", "            if waited:  # else", "            if later:  # else"),
        ("node/clients/registry.py", "if session.backlog or session.unread or session.parser.error is not None:",
         "if session.backlog:"),
    )),
    Mutation("bundles-mixed-up", "of a bundle each client is answered what another asked", (
        ("node/forwarding/write_batcher.py", "data = replies[position] if", "data = replies[-1 - position] if"),
    )),
    Mutation("reads-mixed-up", "of reads that are executed together each client is answered what another asked", (
        ("node/dispatch/read_batcher.py", "in zip(sessions, replies, strict=True):", "in zip(sessions, replies[::-1], strict=True):"),
    )),
    Mutation("pulse-excuses-nobody", "a node that is held up counts as gone", (
        ("node/transport/liveness.py", "        if is_stalled or keepalive.receiving:\n", "        if False:\n"),
    ), only="hold_up"),
    Mutation("stopped-by-a-database", "a replica stops when the log names a database that it has not", (
        ("node/commands/connection.py", "context.node.databases()", "context.node.settings.databases"),
        ("shard/executor.py", "return self._refuse(command, argvs)", 'raise StorageError("no such database")'),
    ), only="databases"),
    Mutation("log-words-of-clients", "clients may send the log's own words", (
        ("commands/table.py", "sub is not None and sub.internal and not internal", "False"),
    )),
    Mutation("level-of-the-newest", "a feature level is used as soon as one node knows it", (
        ("cluster/table.py", "return min((record.level", "return max((record.level"),
        ("cluster/table.py", "if record.level < change.level:", "if False:"),
        ("cluster/table.py", "        assert self.level <= self.common_level()\n", ""),
    )),
    Mutation("vote-needed-of-the-gone", "a removed node is struck out before its vote is taken from it", (
        ("node/placement/reconciler.py", "if raft.conf.is_voter(leaving):", "if False:"),
    )),
    Mutation("scripts-do-not-wait", "a script is tried while writes before it are still under way", (
        ("shard/shard.py", "if batch.speculative and (self._in_flight or self.is_speculation_paused):",
         "if batch.speculative and self.is_speculation_paused:"),
        ("shard/shard.py", "        if self.batch.speculative:\n            return False\n", ""),
        ("shard/shard.py", "FULL_BYTES = 32 * 1024", "FULL_BYTES = 1"),
    )),
    Mutation("trials-leave-traces", "what a script has done to a collection on trial stays at the leader", (
        ("keyspace/undo_log.py", "value if change_tracking.maybe_track(value) else value.copy()", "value"),
        ("keyspace/undo_log.py", "if value is copy:", "if False:"),
    )),
    Mutation("scripts-draw-anew", "what a script took by chance on trial is not what it takes in earnest", (
        ("shard/speculation.py", "entry.EntryHeader(time_ms, seed)",
         "entry.EntryHeader(time_ms, seed + 1)"),
    )),
    Mutation("blind-writes-unseen", "a script does not see what an earlier one of its batch has set", (
        ("shard/speculation.py", "        for effect in self._blind:\n", "        for effect in self._blind[:0]:\n"),
    )),
    Mutation("effects-cut-short", "only the first write of a script is logged", (
        ("shard/effects.py", "        for effect in writes:\n", "        for effect in writes[:1]:\n"),
        ("shard/effects.py", "count += len(writes) + 2", "count += 3"),
    )),
    Mutation("killed-after-writing", "SCRIPT KILL ends a script that has written, and what it wrote stays", (
        ("node/scripts/busy_script.py", "        if self._has_written():\n", "        if False:\n"),
    ), only="long_script"),
    Mutation("done-again", "a write with a name is done again when it is sent again", (
        ("node/commands/once.py", "    if receipt is not None:\n", "    if False:\n"),
    )),
    Mutation("image-without-receipts", "an image, and a snapshot, forgets which writes with names were done", (
        ("keyspace/keyspace.py", "return Flush(parts, writer, ", "return Flush(parts[:-1], writer, "),
    )),
    Mutation("receipts-too-short", "a write with a name is forgotten after a tenth of a second", (
        ("node/commands/once.py", "scripts.settings.once_window * 1000", "100"),
    )),
    Mutation("damaged-image-stays", "a node that has found its image damaged goes on with it", (
        ("node/replica/flusher.py", "        self.needs_rebuild = True\n", ""),
    ), only="damage_image"),
    Mutation("new-image-of-changes", "an image that is made anew has only the keys that have changed of late", (
        ("shard/shard.py", "        self.keyspace.dirty_all()\n", ""),
    ), only="damage_image kill"),
    Mutation("log-cut-before-the-image", "a damaged log is cut behind its gap by a flush that began too early", (
        ("node/replica/flusher.py", "if self.gap_end <= flushed:", "if True:"),
    ), only="damage_log"),
    Mutation("gap-stays", "the gap of a damaged log is left to the flushes that come anyway", (
        ("node/loop/log_repair.py", "side.flusher.cover_gap(starts[group].index)", "pass"),
    ), only="damage_log stop"),
    Mutation("drops-and-counts", "a node that drops entries of a damaged log does not take itself for forgetful", (
        ("node/loop/log_repair.py", "        self._node.state_loss.on_entries_dropped(group, had)\n", ""),
    ), only="lose_entries"),
    Mutation("copy-counts-at-once", "a node acknowledges what only the unfinished copy of its damaged log has", (
        ("node/node.py", "            self.log_repair.hold(persists)\n            return\n", "            pass\n"),
    ), only="damage_log"),
    Mutation("proof-without-secret", "nodes prove who they are without the secret", (
        ("node/transport/handshake.py", "key = cluster.key(introduced=introduction_bytes is not None)", 'key = b""'),
    ), only="stranger"),
    Mutation("anybody-joins", "who asks to join need not know the secret", (
        ("node/transport/handshake.py", "hmac.new(secret, ", 'hmac.new(b"", '),
    ), only="stranger"),
    Mutation("messages-overtake", "of what is published in one tick, the last comes first at other nodes", (
        ("node/loop/peer_input.py", "for published in frame.published:", "for published in reversed(frame.published):"),
    )),
    Mutation("messages-twice", "what is published is sent to other nodes twice", (
        ("node/transport/outbox.py", "queue.published.append(published)", "queue.published += [published] * 2"),
    )),
)  # fmt: skip


def copy_sources(root: Path, copy: Path) -> None:
    """Copy what a simulation needs, and what Python has compiled of it: it compiles a file anew that is another."""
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
    """Copy what a simulation needs, with the bug in it. Raises MutationError."""
    copy_sources(root, copy)
    for file, text, instead in mutation.changes:
        path = copy / "redraft" / file
        found = path.read_text()
        if found.count(text) != 1:
            raise MutationError(f"{mutation.name}: {file} has this {found.count(text)} times, not once: {text}")
        path.write_text(found.replace(text, instead))


def simulate(copy: Path, *arguments: str, hash_seed: str = "0") -> subprocess.CompletedProcess[str]:
    """Run a copy's own simulator."""
    environment = {**os.environ, "REDRAFT_TOOL": "1", "PYTHONHASHSEED": hash_seed}
    if copy != Path(__file__).resolve().parents[2]:
        environment.pop("PYTHONPYCACHEPREFIX", None)  # what is compiled of a copy goes with it
    elif "PYTHONPYCACHEPREFIX" not in environment:
        environment["PYTHONDONTWRITEBYTECODE"] = "1"  # nothing is written beside the sources
    environment.pop("PYTHONPATH", None)
    command = [sys.executable, str(copy / "tools" / "simulate"), *arguments]
    return subprocess.run(command, capture_output=True, text=True, env=environment, check=False)


def find(copy: Path, mutation: Mutation, first_seed: int = 1, max_seeds: int = MAX_SEEDS) -> tuple[int, str]:
    """After how many seeds a copy with a mutation ends in a violation, and in which; 0 for none."""
    done = simulate(copy, "--seeds", f"{first_seed}-{first_seed + max_seeds - 1}", *mutation.run_of, "--stop-at-first")
    lines = [line for line in done.stdout.splitlines() if line.startswith("seed ")]
    if done.returncode == 0:
        return 0, ""
    if not lines or "VIOLATION" not in lines[-1]:
        raise MutationError(f"the simulator itself has failed:\n{done.stdout[-500:]}\n{done.stderr[-2000:]}")
    return len(lines), lines[-1].partition("VIOLATION ")[2].partition(";")[0][:110]


def depends_on_hashes(copy: Path, seeds: int = 10) -> bool:
    """Whether a run is another one under another hash seed."""
    digests = []
    for hash_seed in ("1", "2"):
        done = simulate(copy, "--seeds", f"1-{seeds}", "--minutes-virtual", "0.5", hash_seed=hash_seed)
        digests.append(re.findall(r"; ([0-9a-f]{16}) ", done.stdout))
    return digests[0] != digests[1]


def check_mutations(root: Path, names: list[str], tell: Callable[[str], None]) -> int:
    """Try mutations, all or those named; the exit status."""
    missed = []
    chosen = [mutation for mutation in MUTATIONS if not names or mutation.name in names]
    for mutation in chosen:
        with tempfile.TemporaryDirectory() as directory:
            copy = Path(directory)
            mutate(root, mutation, copy)
            count, violation = (0, "") if mutation.by_hash else find(copy, mutation)
            if count and simulate(root, "--seeds", str(count), *mutation.run_of).returncode:
                raise MutationError(f"seed {count} ends in a violation without {mutation.name}, too")
            if count:
                tell(f"{mutation.name:34} found within {count:3} seeds: {violation}")
            elif mutation.by_hash and depends_on_hashes(copy):
                tell(f"{mutation.name:34} found: runs differ with the hash seed")
            else:
                missed.append(mutation.name)
                tell(f"{mutation.name:34} NOT FOUND within {MAX_SEEDS} seeds: {mutation.what}")
    tell(f"{len(chosen) - len(missed)} of {len(chosen)} mutations found" + (f"; not {missed}" if missed else ""))
    return 1 if missed else 0
