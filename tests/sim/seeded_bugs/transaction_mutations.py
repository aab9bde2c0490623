"""Seeded bugs for the rules of the cross-shard commit protocol (docs/design/commit-protocol.md)."""

from __future__ import annotations

from sim.seeded_bugs.mutation import Mutation

ATTEMPT = "sharding/transactions/commit/attempt.py"
PARTICIPANT = "sharding/transactions/participant/participant.py"
ONE_PHASE = "sharding/transactions/participant/one_phase.py"
BRANCHES = "sharding/transactions/participant/branches.py"
OUTCOMES = "sharding/transactions/participant/outcomes.py"
SPECULATION = "sharding/transactions/commit/speculation.py"
TABLE = "node/replica/locks/table.py"
GATE = "node/replica/access/lock_gate.py"
LOCK_SET = "sharding/transactions/commit/lock_set.py"
EXECUTION = "sharding/transactions/execution.py"
WAITS = "sharding/transactions/blocking/waits.py"
LEDGER = "keyspace/transactions.py"


def _bug(
    name: str,
    description: str,
    *changes: tuple[str, str, str],
    aim: str = "appends",
    copies: int = 0,
    only: str = "commit_step",
) -> Mutation:
    return Mutation(name, description, changes, only=only, shards=3, copies=copies, profiles=f"light contention {aim}")


def directed(name: str, description: str, scenario: str, *changes: tuple[str, str, str]) -> Mutation:
    """A bug that a scenario exposes."""
    return Mutation(name, description, changes, scenario=scenario)


TRANSACTION_MUTATIONS = (
    # Locks.
    directed("writes-ignore-lock", "a locked shard keeps proposing ordinary writes", "locked-writes",
             ("shard/shard.py", "self.is_locked or self.keyspace", "self.keyspace")),
    directed("grant-with-write-in-flight", "a lock is granted before the earlier writes are applied", "pending-writes",
             (TABLE, "return not shard.has_in_flight()", "return True")),
    directed("writers-share-lock", "a batch with writes requests shared locks", "hot-keys",
             (LOCK_SET, "logs_nothing=self.logs_nothing,", "logs_nothing=True,")),
    directed("grant-while-prepared", "a new leader grants the lock before it has resolved the prepared transaction",
             "prepared-failover",
             (TABLE, "if record.header.id not in granted", "if self._shard.raft.leader is None")),
    directed("lock-survives-failover", "a deposed leader keeps its locks", "returning-leader",
             (PARTICIPANT, "self.branches.revoke(self.branches.by_ticket.values())", "pass")),
    directed("lock-outlives-coordinator", "the lock of a lost coordinator is never revoked", "stalled-holder",
             (BRANCHES, "branch.silent_ticks += 1", "branch.silent_ticks += branch.submit is not None"),
             ("sharding/transactions/service.py", "participant.branches.revoke_unused(peer)", "pass")),
    directed("lock-order-ignored", "a waiting coordinator keeps higher-numbered shards, and deadlocks", "hot-keys",
             (LOCK_SET, "claim.is_contended = True", "pass")),
    _bug("lock-ignores-slots", "a lock is used although the shard owns other slots than the coordinator expects",
         ("sharding/transactions/availability.py", "return self._slot_map.ranges()[shard] == slots", "return True"),
         aim="appends migrations tight-races", only="move"),
    # Committing.
    _bug("commit-without-prepare", "a transaction of two shards skips the prepare step",
         (ATTEMPT, "if len(terms) > 1 else", "if len(terms) > 2 else")),
    _bug("commit-on-first-vote", "a transaction commits before all its shards have prepared",
         ("sharding/transactions/ballot.py", "not (vote.accepts and self.missing)", "True")),
    _bug("vote-before-prepare-commits", "a participant votes when it proposes its PREPARE",
         (PARTICIPANT, "size += len(branch.entry.data)",
          "self._messenger.send(branch.sender, Vote(self._group, submit.header.id, True))"),
         (PARTICIPANT, "    ToParticipant,\n", "    ToParticipant, Vote,\n")),
    directed("writes-ignore-prepared", "a new leader proposes writes while a transaction is prepared",
             "prepared-failover",
             ("shard/shard.py", " or self.keyspace.ledger.prepared is not None", "")),
    directed("propose-before-earlier-terms", "a new leader proposes before it knows whether a transaction is prepared",
             "prepared-failover",
             ("shard/shard.py", "is not None or not self.has_applied_earlier_terms()", "is not None")),
    directed("earliest-clock", "a transaction takes the earliest of its shards' clocks", "hot-keys",
             (SPECULATION, "*[grant.time_ms for grant in self._locks.grants.values()]",
              "min(grant.time_ms for grant in self._locks.grants.values())")),
    _bug("timestamp-per-shard", "each shard stamps a transaction with a time of its own",
         ("shard/transaction_entries.py", "header.time_ms.to_bytes", "(header.time_ms + header.shard).to_bytes")),
    _bug("unknown-reported-as-refusal", "a transaction that may have committed is reported as not executed",
         (ATTEMPT, "operation.fail(UNKNOWN_OUTCOME)", "operation.fail('CLUSTERDOWN')"), aim="appends prepare-crashes"),
    # Reading.
    _bug("leader-reads-prepared-keys", "a leader reads a key that a prepared transaction changes",
         ("node/replica/access/shard_access.py", "or not self._prepared.blocks(command, argvs, database)", "or True"),
         aim="point-reads late-decisions"),
    directed("follower-reads-prepared-keys", "a follower reads a key that a prepared transaction changes",
             "locked-reads",
             ("node/replica/access/prepared_keys.py", "(self._locks.is_active and",
              "(self._shard.raft.leader and")),
    _bug("locked-read-unconfirmed", "a leader reads for a lock holder without confirming its leadership",
         (PARTICIPANT, "permit = shard_ctx.leadership.permit()", "permit = True"),
         aim="snapshot-reads deposed-holders"),
    _bug("locked-read-by-shard-time", "the shards of a read-only batch expire keys at different times",
         (PARTICIPANT, "if not self._sees_expiry(batch, submit):", "if True:"), aim="expiry"),
    directed("pipeline-overtakes", "a command overtakes its client's pending write in another shard", "pipeline-order",
             ("sharding/routing/shard_router.py", "if session.segments and self._would_overtake(",
              "if False and self._would_overtake(")),
    # Recovery.
    directed("abort-on-lost-lock", "a coordinator aborts instead of asking for a missing vote", "late-coordinator",
             (ATTEMPT, "ballot.inquire(group)", "ballot.commits = False")),
    directed("abort-without-coordinator", "a participant aborts instead of asking the others", "late-participant",
             (OUTCOMES, "ballot.inquire(group)", "ballot.commits = False")),
    directed("no-recovery", "a participant waits forever for a lost coordinator", "late-participant",
             (OUTCOMES, "ballot.inquire(group)", "pass")),
    directed("no-vote-keeps-lock", "a participant votes against a transaction but can still prepare it",
             "early-inquiry",
             (OUTCOMES, "self._branches.revoke(branches)", "pass")),
    directed("no-vote-with-prepare-in-flight",
             "a participant votes against a transaction whose PREPARE it has proposed",
             "early-inquiry",
             (OUTCOMES, "if any(branch.submit for branch in branches):", "if False:")),
    _bug("vote-before-earlier-terms", "a new leader votes before it has applied its predecessor's entries",
         (OUTCOMES, " or shard.applied.index < leader.first_index", ""), aim="appends prepare-crashes"),
    directed("ledger-forgets-partners", "a shard remembers only each coordinator's last commit", "late-participant",
             (LEDGER, "self.shared.values(), *self.for_partners.values(), ", "")),
    directed("ledger-forgets-coordinators", "a shard remembers only its last commit with each other shard",
             "late-coordinator",
             (LEDGER, ", *self.for_coordinators.values()", "")),
    directed("ledger-miscounts", "a shard does not count the commits that it shares with another", "locked-reads",
             (LEDGER, "shared[group][1] + 1", "shared[group][1]")),
    _bug("ledger-not-loaded", "the ledger is lost when an image is loaded",
         ("keyspace/keyspace.py", "keyspace.ledger = meta.ledger", "pass"), aim="appends prepare-crashes short-logs"),
    # Speculative execution.
    _bug("speculate-on-stale-replica", "a coordinator executes on a replica that is behind the lock",
         (SPECULATION, " and (grant is None or replica.applied.index >= grant.index)", "")),
    _bug("prediction-counts", "a run that used a predicted reply is committed",
         (SPECULATION, "elif execution.is_predicting:", "elif False:"), copies=1),
    directed("stale-run-counts", "a run counts although a key changed before it was locked", "unlocked-reads",
             (SPECULATION, "if is_unchanged and ", "if ")),
    directed("denied-run-counts", "a run counts although one of its keys was not granted", "unlocked-reads",
             (SPECULATION, " and coverage.confirm()", "")),
    _bug("trial-not-rolled-back", "a speculative run stays in the replica",
         ("shard/trial.py", "self._speculator.roll_back()", "pass")),
    _bug("remote-watch-ignored", "EXEC ignores what the leaders report about watched keys",
         (EXECUTION, " or state.until_ms <= self.time_ms", ""), aim="watches"),
    _bug("watch-ignores-own-batch", "EXEC ignores changes by earlier operations of its batch",
         (EXECUTION, "return shard not in self._written or", "return True or"),
         aim="watches one-node tight-races", only="flush"),
    directed("held-back-exec-not-aborted", "EXEC does not wait for a transaction that has locked its watched key",
             "locked-watch",
             (GATE, "traits:\n                keys.update(watched)", "traits:\n                pass")),
    # Early replies.
    directed("watch-skips-log", "a new leader misses the writes since WATCH", "surviving-watch",
             ("node/replica/access/watches.py", "self._history.may_have_write(records)", "False")),
    directed("watch-always-aborts", "a new leader aborts every watch that it has not observed", "racing-watch",
             ("node/replica/access/watches.py", "self._history.may_have_write(records)", "bool(records)")),
    directed("watch-records-unsent", "a forwarded EXEC leaves out its watch records", "surviving-watch",
             ("node/forwarding/forwarder.py", "(*session.watch.portable_records(),)", "()")),
    directed("watch-ignores-lock", "WATCH does not wait for an acknowledged transaction", "early-reply",
             (GATE, "queued is None and WATCHES in command.traits", "False")),
    directed("session-overtakes-commit", "a session command precedes its session's COMMIT", "early-reply",
             ("node/dispatch/resolver.py", "session.unapplied_commits and", "False and")),
    _bug("preview-at-another-time", "a preview does not execute at its transaction's time",
         ("sharding/transactions/participant/preview.py", "submit.header.time_ms", "submit.header.time_ms + 1000"),
         aim="key-locks"),
    # Unequal numbers of databases.
    directed("direct-write-in-part", "a direct write runs although one of its shards lacks its database",
             "missing-database", (ATTEMPT, "            self._check_databases()\n", "")),
    directed("missing-database-ignored", "a unit continues after a call in a database that only some shards have",
             "missing-database", (EXECUTION, "if error.text != DB_INDEX_OUT_OF_RANGE:", "if True:")),
    directed("database-judged-early", "a script's run counts although it missed a database before that shard's grant",
             "missing-database",
             ("sharding/transactions/prediction/coverage.py", "if self.depends_on_grants:", "if False:")),
    directed("databases-ignore-lock", "a new leader removes a database that a prepared transaction needs",
             "vanishing-database", ("node/replica/leadership.py", "0, whole_shard())", "0, type(whole_shard())())"),
             ("shard/executor.py", "        context.database = database\n        if self.interceptor",
              "        if database >= self.keyspace.limit and not command.internal:\n"
              "            return self._refuse(command, argvs)\n"
              "        context.database = database\n        if self.interceptor")),
    # Pools.
    _bug("pool-locks-lowest-shard", "a pool locks its keys only in the shard at which it queues",
         (LOCK_SET, "self._wanted[shard] = keys",
          "self._wanted[shard] = KeySet() if self._operations[0].attempt_state.is_pooled else keys"),
         aim="appends pools"),
    # One-phase commit.
    _bug("one-phase-with-replicas", "a transaction of replicated shards skips the prepare step",
         (ATTEMPT, " or not node.shards[shard].shard.raft.is_alone:", ":"),
         (ONE_PHASE, " or not shard.raft.is_only_member", "")),
    _bug("one-phase-times-differ", "the parts of a one-phase commit get different log timestamps",
         (ONE_PHASE, "batch.data = with_time(batch.data, time_ms)", "pass"), aim="appends tight-races one-node"),
    _bug("one-phase-in-part", "a one-phase commit is proposed although one of its shards refuses it",
         (ONE_PHASE, "if len(parts) < len(submits):", "if not parts:"),
         aim="appends tight-races frequent-replica-moves", copies=1),
    # The order within a batch.
    _bug("script-overtakes-own-write", "a call overtakes an earlier one of its own pipeline",
         ("node/replica/access/shard_access.py", "not (session.segments or self.locks", "not (self.locks"),
         aim="tagged"),
    # Blocking commands.
    directed("wake-up-ignored", "a blocked command is not tried again when its key gets an element", "waiter-order",
             (WAITS, "self._try(group, is_urgent=group.call.consumes and not message.is_removed)", "pass")),
    directed("timeout-drops-element", "a blocking command times out while its pop is being committed", "late-timeout",
             (WAITS, " and not wait.may_have_popped:", ":")),
)  # fmt: skip
