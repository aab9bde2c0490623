"""One attempt to commit a batch of operations. `steps` is the protocol; it yields whenever it waits for a message."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import closing

from redraft.commands.command import Command, Kind
from redraft.error_codes import UNKNOWN_OUTCOME
from redraft.keyspace.transactions import TransactionHeader
from redraft.node.base.slot_map import shard_index_of
from redraft.node.forwarding.forwarder import HOLD_MS
from redraft.node.replica.min_replicas import TOO_FEW_REPLICAS, needs_replicas
from redraft.node.transactions.ballot import Ballot
from redraft.node.transactions.calls import RunAborted
from redraft.node.transactions.environment import Environment
from redraft.node.transactions.execution import Execution, MissingLock
from redraft.node.transactions.local_reads import read_locally
from redraft.node.transactions.lock_set import LockSet
from redraft.node.transactions.operation import Operation
from redraft.node.transactions.partition import Partition
from redraft.node.transactions.remote_shard import RemoteShard
from redraft.node.transport.probe_messages import Probed
from redraft.node.transport.transaction_messages import Decide, Done, LockReply, Mode, Revoked, Submit, Vote
from redraft.shard.trial import Trial


class _AbortedError(Exception):
    """The attempt has had no effect, and never will."""


class Attempt:
    """Locks, executes and commits a batch. The speculative operations are ordered before the direct ones."""

    def __init__(self, env: Environment, operations: list[Operation]) -> None:
        self._env = env
        self.operations = operations
        self.is_open = True
        """Whether more operations may join, because the attempt is still waiting for its first locks."""
        self.locks = LockSet(env.messenger, env.availability, env.tickets, operations)
        self.ballot: Ballot | None = None
        """Set once writes are submitted."""
        self._map_version = env.slot_map.version
        self._seed = env.node.random.getrandbits(62)
        self._level = env.node.table.entry_level
        self._time_ms = 0
        self._remote: dict[int, RemoteShard] = {}
        self._probing: set[int] = set()
        self._partition: Partition
        self._done: dict[int, Done] = {}
        self._refusals: dict[int, str] = {}
        self._inquired: set[int] = set()
        self._doubt_ms = 0
        """How long a vote has been missing from a lost participant, counted in ticks."""

    def receive(self, message: LockReply) -> None:
        """Handle a participant's reply."""
        if not self.locks.receive(message):
            return
        shard = shard_index_of(message.group)
        if isinstance(message, Probed):
            self._remote[shard].on_probed(message)
            self._probing.discard(shard)
        elif isinstance(message, Revoked) and message.refusal:
            self._refusals[shard] = message.refusal
        elif isinstance(message, Done):
            self._partition.store(shard, message.replies)
            self._done[shard] = message
            del self.locks.claims[shard]
            if self.ballot is not None:
                self.ballot.commits = True

    def on_vote(self, vote: Vote) -> None:
        """Count a vote on this attempt's transaction."""
        if self.ballot is not None and self.ballot.header.id == vote.transaction_id:
            self.ballot.count(vote.group, accepts=vote.accepts)

    def tick(self) -> None:
        """Enforce timeouts. Called once per heartbeat interval."""
        self.locks.tick()
        if self._inquired:
            self._inquired.clear()
            self._doubt_ms += self._env.node.settings.heartbeat_interval

    def steps(self) -> Generator[None, None, list[Operation]]:
        """Run the protocol. Returns the operations to try again; all others have been completed or failed."""
        if self.locks.is_shared and read_locally(self._env, self.operations):
            return []
        try:
            yield from self._wait(self._gather)
            self.is_open = False
            self._on_locked()
            execution = yield from self._speculate()
            partition = self._partition = Partition(self.operations, execution.reply_limit)
            self._submit(execution, partition)
            if self.ballot is None:
                yield from self._wait(lambda: not self.locks.claims)
            else:
                yield from self._decide(self.ballot)
            return self._report(execution, partition)
        except _AbortedError:
            if self._refusals:
                self._on_entry_refused()
            return self.operations
        finally:
            self.locks.release(self.locks.claims)
            for shard in sorted(self.locks.lost - self._refusals.keys()):
                self._env.availability.report_failure(shard)

    def _wait(self, is_done: Callable[[], bool]) -> Iterator[None]:
        """Wait while no write is submitted. Raises _AbortedError if a lock is lost or slots move."""
        while not self.locks.lost and self._env.slot_map.version == self._map_version:
            if is_done():
                return
            if not self.locks.lost:
                yield
        raise _AbortedError

    def _gather(self) -> bool:
        """Request the locks of the operations so far, and return whether all are held."""
        self.locks.want(set().union(*[each.shards for each in self.operations]))
        return self.locks.acquire()

    def _on_locked(self) -> None:
        grants = self.locks.grants
        self._time_ms = max([grant.time_ms for grant in grants.values()], default=0)
        self._remote = {}
        for operation in self.operations:
            operation.on_locked(grants)
        if full := {shard: grant.refusal for shard, grant in grants.items() if grant.refusal}:
            self._refuse(full, lambda command: command.denies_oom)
        if lacking := {shard: TOO_FEW_REPLICAS for shard, grant in grants.items() if grant.lacks_replicas}:
            self._refuse(lacking, needs_replicas)

    def _refuse(self, errors: dict[int, str], only: Callable[[Command], bool]) -> None:
        for operation in self.operations:
            operation.refuse(errors, only)
            operation.plan(self._env.slot_map)

    def _on_entry_refused(self) -> None:
        """Give up the writes that add data. If the retries are refused too, give up the other writes, and last whole
        operations, whose scripts or waits may have reached the shard."""
        errors = self._refusals
        for operation in self.operations:
            operation.refused_attempts += 1
            if operation.refused_attempts == 1:
                operation.refuse(errors, lambda command: command.denies_oom)
            elif operation.refused_attempts == 2 or operation.is_read_only or not operation.is_speculative:
                operation.refuse(errors, lambda command: command.kind is Kind.DATA_WRITE)
            else:
                operation.refuse(dict.fromkeys(operation.shards, errors[min(errors)]))
            operation.plan(self._env.slot_map)

    # Speculative execution.

    def _speculate(self) -> Generator[None, None, Execution]:
        """Run the speculative operations until a run has all its locks and uses no prediction."""
        env = self._env
        while True:
            speculative = [each for each in self.operations if each.is_speculative]
            if speculative:
                yield from self._wait(self._has_applied_commits)
            execution = Execution(
                env.node.table, env.slot_map, env.run_script, self.locks.grants, self._open, self._time_ms, self._seed,
                env.new_reply_limit(), env.node.clock.monotonic_ns,
            )  # fmt: skip
            try:
                with closing(execution):
                    for operation in speculative:
                        operation.run(execution)
            except MissingLock as missing:
                operation.shards.add(missing.args[0])
                yield from self._widen(missing.args[0])
            except RunAborted:
                pass  # a unit was refused, and the next run skips it
            else:
                if not execution.is_predicting:
                    return execution
                yield from self._probe(execution)

    def _has_applied_commits(self) -> bool:
        """Whether no local replica is about to catch up with its leader's grant."""
        replicas = [(self._env.node.shards[shard].shard, grant) for shard, grant in self.locks.grants.items()]
        return not any(each.applied.index < grant.index <= each.raft.commit_index for each, grant in replicas)

    def _open(self, shard: int) -> Trial | RemoteShard:
        replica = self._env.node.shards[shard].shard
        if shard not in self._remote:
            if replica.is_held and replica.applied.index >= self.locks.grants[shard].index:
                return Trial(replica.speculator, self._time_ms, self._seed + shard, self._level)
            self._remote[shard] = RemoteShard(
                self._env.node.table, self._env.history, self._time_ms, self._seed + shard, self._level
            )
        self._remote[shard].begin_run()
        return self._remote[shard]

    def _widen(self, needed: int) -> Iterator[None]:
        """Lock a shard that a script reached, and all other available ones, since it may reach those next."""
        availability = self._env.availability
        if needed in availability.outages:
            raise _AbortedError
        others = [each for each in self._env.slot_map.all_shards() if each not in availability.outages]
        self.locks.want({needed, *filter(availability.leader_of, others)})
        yield from self._wait(self.locks.acquire)
        self._on_locked()

    def _probe(self, execution: Execution) -> Iterator[None]:
        self._env.statistics.probes += 1
        for shard, target in execution.used.items():
            if isinstance(target, RemoteShard) and target.needs_probe:
                claim = self.locks.claims[shard]
                self._env.messenger.send(claim.leader, target.next_probe(claim.group, claim.ticket))
                self._probing.add(shard)
        yield from self._wait(lambda: not self._probing)

    # Committing.

    def _submit(self, execution: Execution, partition: Partition) -> None:
        env, locks = self._env, self.locks
        locks.release(locks.claims.keys() - execution.used.keys() - partition.sections.keys())
        terms = {grant.group: grant.term for grant in locks.grants.values()}
        header = TransactionHeader(next(env.tickets), env.node.id, terms, self._time_ms)
        mode = Mode.READ
        if execution.effects or any(each.commands and not each.is_read_only for each in self.operations):
            mode = Mode.PREPARE if len(terms) > 1 else Mode.COMMIT
            self.ballot = Ballot(header, env.messenger)
        for shard, claim in locks.claims.items():
            sections = execution.effects.get(shard, []) + partition.sections.get(shard, [])
            submit = Submit(
                claim.group,
                claim.ticket,
                mode,
                header,
                self._seed + shard,
                sections,
                shard in execution.used,
                self._level,
            )
            env.messenger.send(claim.leader, submit)

    def _decide(self, ballot: Ballot) -> Iterator[None]:
        """Collect the votes, announce the outcome, and wait for the replies. May end with the outcome unknown."""
        while ballot.commits is None:
            if self._doubt_ms >= HOLD_MS:
                return
            for group in ballot.missing:
                if (shard := shard_index_of(group)) in self.locks.lost and shard not in self._inquired:
                    self._inquired.add(shard)
                    ballot.inquire(group)
            yield
        for claim in self.locks.claims.values():
            self._env.messenger.send(claim.leader, Decide(claim.group, ballot.header.id, ballot.commits))
        if not ballot.commits:
            raise _AbortedError
        while self.locks.claims:
            yield

    def _report(self, execution: Execution, partition: Partition) -> list[Operation]:
        """Complete the operations whose replies are known. Returns the read-only ones among the others."""
        is_committed, statistics = self.ballot is None or self.ballot.commits, self._env.statistics
        written = {} if self.ballot is None else {done.group: done.index for done in self._done.values()}
        if is_committed:
            statistics.batches += 1
            if self.ballot is None:
                statistics.reads += len(self.operations)
            else:
                statistics.commits += len(self.operations)
            self._env.node.shards[0].shard.executor.publish(execution.tally)
            for action in execution.deferred:
                action()
        again, replies = [], partition.replies()
        for operation in self.operations:
            if is_committed and (operation.is_speculative or operation.shards <= self._done.keys()):
                if not operation.is_read_only:
                    operation.session.written.update(written)
                operation.complete(replies[operation])
            elif operation.is_read_only:
                again.append(operation)
            else:
                operation.fail(UNKNOWN_OUTCOME)
        return again
