"""Repeats the speculative execution of an attempt until a run has all its locks and uses no prediction.

A batch whose units need a probe each starts again in parts (`probe_limit`).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from functools import partial

from redraft.keyspace.key_set import KeySet
from redraft.node.transport.transaction_messages import Probed
from redraft.shard.trial import Trial
from redraft.sharding.transactions.commit.environment import Environment
from redraft.sharding.transactions.commit.lock_set import LockSet
from redraft.sharding.transactions.execution import Execution
from redraft.sharding.transactions.footprint import keys_by_shard
from redraft.sharding.transactions.operation import Operation
from redraft.sharding.transactions.prediction.calls import Paused, Postponed, RunAborted
from redraft.sharding.transactions.prediction.coverage import Coverage, MissingLock
from redraft.sharding.transactions.prediction.remote_shard import RemoteShard

MAX_REPLICA_TICKS = 3
"""A local replica that lags for longer may have a slow disk. The locks are held meanwhile, so its leader is probed."""

Wait = Callable[[Callable[[], bool]], Iterator[None]]
"""Yields until a condition holds."""


class RestartError(Exception):
    """The attempt has had no effect, and its operations need other locks or other batches."""


def limit_batch(operations: list[Operation], max_units: int | None) -> None:
    """Raise RestartError if a limit on the size of their batches is new to any of the operations."""
    if max_units is None:
        return
    limited = [operation for operation in operations if operation.limit_batch(max_units)]
    if limited:
        raise RestartError


class Speculation:
    """The speculative runs of one attempt."""

    confirmed_units: frozenset[int] = frozenset()
    """For each probe of this attempt, the number of units that had been confirmed before it."""

    def __init__(
        self,
        env: Environment,
        locks: LockSet,
        wait: Wait,
        on_locked: Callable[[], None],
        postpone: Callable[[], bool],
        check_batch: Callable[[], None],
    ) -> None:
        """The callbacks are the attempt's. `on_locked` is called after further grants. `postpone` leaves work that
        would overtake a waiter to a later attempt, and returns whether there was any. `check_batch` is called before a
        request to further shards, and may raise RestartError."""
        self._env = env
        self._locks = locks
        self._wait = wait
        self._on_locked = on_locked
        self._postpone = postpone
        self._check_batch = check_batch
        self.seed = env.node.random.getrandbits(62)
        self.level = env.node.table.entry_level
        self.time_ms = 0
        self._remote: dict[int, RemoteShard] = {}
        self._bypassed: set[int] = set()
        """The shards whose local replicas cannot search yet."""
        self._probing: set[int] = set()
        self.awaits_replica = False
        self._has_guessed = False
        """Whether predicted keys have been requested since the last probe."""

    def on_probed(self, shard: int, probed: Probed) -> None:
        """Take a leader's results."""
        self._remote[shard].on_probed(probed)
        self._probing.discard(shard)

    def run(self, operations: list[Operation]) -> Generator[None, None, Execution]:
        """Execute the speculative operations until a run is valid, and return that run. Raises RestartError."""
        env = self._env
        locks = self._locks
        self._follow_grants(set())
        while True:
            speculative = [operation for operation in operations if operation.is_speculative]
            if speculative:
                yield from self._wait(partial(self._has_applied_commits, locks.ticks + MAX_REPLICA_TICKS))
            coverage = Coverage(locks.keys, locks.grants, self._is_free)
            execution = Execution(
                env.node,
                env.run_script,
                coverage,
                self._open,
                self.time_ms,
                self.seed,
                env.new_reply_limit(),
                env.dialect,
            )
            if not speculative:
                return execution
            try:
                with closing(execution):
                    for operation in speculative:
                        operation.run(execution)
            except MissingLock as missing:
                yield from self._widen(missing.args[0])
                continue
            except Postponed as postponed:
                if postponed.args:
                    self._bypassed.update(postponed.args)
                    continue
                operation.waiting_time.delay(backs_off=not isinstance(postponed, Paused))
                raise RestartError from None
            except RunAborted:
                continue  # a unit was refused, and the next run skips it
            if not all(operation.attempt_state.may_guess_shards for operation in speculative):
                coverage.shards &= coverage.needed_shards | locks.grants.keys()
            if coverage.needed_shards or (coverage.shards and not self._has_guessed):
                is_unchanged = yield from self._extend(coverage)
                if is_unchanged and not execution.is_predicting and coverage.confirm() and not self._postpone():
                    return execution
            elif execution.is_predicting:
                self.confirmed_units |= {execution.confirmed_units}
                limit_batch(speculative, env.probe_limit.find_size(locks.keys, execution.units, self.confirmed_units))
                yield from self._probe(execution)
            elif not self._postpone():
                return execution

    def _follow_grants(self, changed: set[int]) -> None:
        """Advance the time, and void the probes that the new grants may have outdated."""
        time_ms = max([self.time_ms, *[grant.time_ms for grant in self._locks.grants.values()]])
        for shard, remote in self._remote.items():
            if shard in changed or time_ms != self.time_ms:
                remote.restart(time_ms)
        self.time_ms = time_ms

    def _has_applied_commits(self, last_tick: int) -> bool:
        """Whether no local replica is about to catch up with its leader's grant, or the time for that is up."""
        shards = self._env.node.shards
        grants = self._locks.grants
        replicas = [(shards[shard].shard, grant) for shard, grant in grants.items() if shard not in self._remote]
        self.awaits_replica = self._locks.ticks < last_tick and any(
            replica.applied.index < grant.index <= replica.raft.commit_index and not replica.raft.is_apply_paused
            for replica, grant in replicas
        )
        return not self.awaits_replica

    def _is_free(self, shard: int, keys: KeySet) -> bool:
        shard_ctx = self._env.node.shards[shard]
        return shard_ctx.is_ready_leader and not keys.conflicts(shard_ctx.locks.held())

    def _open(self, shard: int) -> Trial | RemoteShard:
        """Begin a run's use of a shard: on the local replica if that is up to date, and otherwise by predictions."""
        replica = self._env.node.shards[shard].shard
        grant = self._locks.grants.get(shard)
        if shard not in self._remote:
            is_usable = replica.has_data and shard not in self._bypassed
            if is_usable and (grant is None or replica.applied.index >= grant.index):
                self._env.node.shards[shard].refresh()
                return Trial(replica.speculator, self.time_ms, self.seed + shard, self.level)
            self._remote[shard] = RemoteShard(
                self._env.node.table, self._env.history, self.time_ms, self.seed + shard, self.level
            )
        self._remote[shard].begin_run()
        return self._remote[shard]

    def _extend(self, coverage: Coverage) -> Generator[None, None, bool]:
        """Lock what a run has used. Returns whether a run with these locks would have seen the same."""
        locks = self._locks
        shards = {*filter(self._env.availability.is_available, coverage.shards)}
        if not coverage.needed_shards <= shards:
            raise RestartError
        if not shards <= locks.grants.keys():
            self._check_batch()
        self._has_guessed = True
        time_ms = self.time_ms
        indexes = {shard: self._env.node.shards[shard].shard.applied.index for shard in shards}
        lacking = coverage.keys.without(locks.keys)
        added = shards - locks.grants.keys()
        locks.extend(coverage.keys, shards, keeps_time=coverage.keeps_time)
        yield from self._wait(lambda: not locks.extending)
        if coverage.needed_keys.without(locks.keys) or not coverage.needed_shards <= locks.grants.keys():
            coverage.on_denied(locks.keys, escalates=locks.has_starved_long())
            raise RestartError
        # A guessed key that stays denied must void no probe, or the two would alternate forever.
        granted = keys_by_shard(self._env.slot_map, lacking.without(lacking.without(locks.keys)), shards)
        self._follow_grants(added | {shard for shard, keys in granted.items() if keys})
        self._on_locked()
        if self.time_ms != time_ms or any(
            grant.refusal or grant.lacks_replicas or grant.is_fenced for grant in locks.grants.values()
        ):
            return False
        return all(shard in locks.grants and locks.grants[shard].index == index for shard, index in indexes.items())

    def _widen(self, needed: int) -> Iterator[None]:
        """Lock a shard that a script reached, and all other available ones, since it may reach those next."""
        availability = self._env.availability
        locks = self._locks
        if needed in availability.outages or not locks.keys.is_whole:
            raise RestartError
        locks.want({needed, *filter(availability.is_available, self._env.slot_map.all_shards())})
        yield from self._wait(locks.acquire)
        self._follow_grants({*locks.grants})
        self._on_locked()

    def _probe(self, execution: Execution) -> Iterator[None]:
        """Have the leaders execute the calls whose replies a run has predicted, and wait for their results."""
        self._env.statistics.probes += 1
        self._has_guessed = False
        for shard, target in execution.used.items():
            claim = self._locks.claims.get(shard)
            if claim is not None and isinstance(target, RemoteShard) and target.needs_probe:
                probe = target.next_probe(claim.group, claim.ticket, execution.copies_large_keys)
                self._env.messenger.send(claim.leader, probe)
                target.leader = claim.leader
                self._probing.add(shard)
        yield from self._wait(lambda: not self._probing)
