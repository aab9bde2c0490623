/* Forgetting outcomes, with more transactions than commit.pml can search.
 *
 * Entries apply at once, no locks conflict, and a shard or coordinator learns an outcome at any time after it is fixed.
 * remembered: a shard lists a commit while a partner is still prepared or the coordinator is undecided.
 */
#include "common.h"
#ifndef FAULTS
#define FAULTS 0
#endif

mtype = { HELD, PREPARED, COMMITTED, ABORTED };
mtype state[PARTS];
byte granted[TXNS], voted[TXNS], submitted, decided, doomed, faults = FAULTS;
hidden byte remembered;

#define HOLDS(t, s) (state[AT(t, s)] == HELD && !BUG_OPEN_OMITS_UNPREPARED \
                     || state[AT(t, s)] == PREPARED && !BUG_OPEN_OMITS_PREPARED)
#define UNDECIDED(t) HAS(submitted & ~decided, t)
#include "marks.h"

inline check_ledger(s) {
    EACH(u, TXNS) {
        EACH(i, SHARDS) {
            CHECK(remembered, state[AT(u, s)] != COMMITTED || lists[AT(u, s)] || HAS(decided, u) && state[AT(u, i)] != PREPARED)
        }
    }
}

/* Merge states that differ only in values that nothing will read again. */
inline clear_unused(t) {
    j = 0;
    EACH(i, SHARDS) { j = j || state[AT(t, i)] == PREPARED }
    EACH(i, SHARDS) { WHEN(!j, mark_open[AT(t, i)] = 0) }
    skip
}

inline finish(t, s, result) { state[AT(t, s)] = result; lock_index[AT(t, s)] = 0 }

#define T (_pid / SHARDS)
#define S (_pid % SHARDS)
active [PARTS] proctype part() {
end:
    do
    :: d_step { !state[_pid] && KEYS(T, S) -> mark_grant(T, S); state[_pid] = HELD; ADD(granted[T], S) }
    :: d_step { state[_pid] == HELD && HAS(submitted, T) -> state[_pid] = PREPARED; ADD(voted[T], S); advance(S) }
    :: d_step {
        state[_pid] == PREPARED && voted[T] == USES(T) ->
        record_commit(T, S); finish(T, S, COMMITTED); advance(S); check_ledger(S); clear_unused(T)
    }
    :: d_step { state[_pid] == PREPARED && HAS(doomed, T) -> finish(T, S, ABORTED); advance(S); clear_unused(T) }
    :: d_step { BUG_EXTENSION_NEW_INDEX && state[_pid] == HELD && !HAS(submitted, T) -> take_index(T, S) }

    /* The coordinator. */
    :: d_step { S == 0 && !HAS(submitted, T) && granted[T] == USES(T) -> make_header(T); ADD(submitted, T) }
    :: d_step { S == 0 && UNDECIDED(T) && (voted[T] == USES(T) || HAS(doomed, T)) -> ADD(decided, T) }

    /* An unrelated entry, a revoked lock, and a failover. */
    :: d_step { T == 0 && faults -> faults--; advance(S) }
    :: d_step { faults && state[_pid] == HELD -> faults--; finish(T, S, ABORTED); ADD(doomed, T) }
    :: d_step {
        T == 0 && faults -> advance(S);
        EACH(u, TXNS) {
            WHEN(state[AT(u, S)] == HELD, finish(u, S, ABORTED); ADD(doomed, u));
            WHEN(state[AT(u, S)] == PREPARED && BUG_REBUILD_NEW_INDEX, take_index(u, S))
        }
        faults--
    }
    od
}
