/* Lock queues: deadlock, starvation, and which operations a stalled transaction or a lost shard delays.
 *
 * An operation with all its locks is submitted, and then releases them one by one unless it stalls. Requests arrive in
 * any order. A coordinator acts on a "contended" or "blocked" notice at any later time, when it may be out of date.
 *
 * exclusion: no two holders conflict, except ordinary writes, which the log orders.
 * progress:  an operation finishes unless it is stalled, uses a lost shard or conflicts with a stalled lock.
 * cycle:     no run is infinite. With REPEAT, the first operation finishes although others repeat forever.
 */
#include "common.h"
#ifndef STALLS
#define STALLS 0    /* Transactions that stall, for a while or forever. */
#endif
#ifndef LOSSES
#define LOSSES 0    /* Shards that are lost permanently. */
#endif
#ifndef ORDINARY
#define ORDINARY 0  /* Table: 1 for an ordinary write, which counts as a holder from its batch until it is applied. */
#endif
#ifndef EXTRA
#define EXTRA 0     /* Table: a script's undeclared keys at shard 0. */
#endif
#ifndef REPEAT
#define REPEAT 0    /* Table: 1 for an operation that repeats. */
#endif
#ifndef CUT
#define CUT 0       /* Table: 1 for an operation with priority. Its timeouts are left out, so none may be needed. */
#endif
#ifndef ANY
#define ANY 0       /* Table: 1 for an operation that may also ask for any smaller lock at each shard. */
#endif

/* Sets of operations, for each shard or request. */
byte queued[SHARDS], holders[SHARDS], blocked[SHARDS], earlier[PARTS];

/* Sets of shards, for each operation. `parked` has the shard of the one request that a blocked attempt keeps. */
byte missing[TXNS], yielded[TXNS], parked[TXNS], told_contended[TXNS], told_blocked[TXNS], told_preempted[TXNS];

byte wanted[PARTS], keeps_order, started, submitted, finished, stalled, lost, stalls = STALLS, losses = LOSSES;
bool frozen;
hidden byte exclusion, shard;

#define RIVAL(u, s, keys) ((u < TXNS && CONFLICT(wanted[AT(u % TXNS, s)], keys)) << u)
#define RIVALS_FOR(t, s, keys) ((RIVAL(0, s, keys) | RIVAL(1, s, keys) | RIVAL(2, s, keys) | RIVAL(3, s, keys)) & ~BIT(t))
#define IS_ORDINARY(u) ((u < TXNS && ROW(ORDINARY, u % TXNS)) << u)
#define ORDINARIES (IS_ORDINARY(0) | IS_ORDINARY(1) | IS_ORDINARY(2) | IS_ORDINARY(3))
#define IS_CUT(u) ((u < TXNS && ROW(CUT, u % TXNS)) << u)
#define CUTS (IS_CUT(0) | IS_CUT(1) | IS_CUT(2) | IS_CUT(3))
#define RIVALS(t, s) (RIVALS_FOR(t, s, wanted[AT(t, s)]) & ~(ROW(ORDINARY, t) -> ORDINARIES : 0))
#define WAITING(s) (queued[s] & ~(BUG_BLOCKED_DELAYS_OTHERS -> 0 : blocked[s]))
#define LOCKING(t) HAS(started & ~submitted, t)
#define LACKS_LOWER(t, s) (missing[t] & (BIT(s) - 1))
#define UNDECLARED(t) (ROW(EXTRA, t) & ~wanted[AT(t, 0)])

/* Recompute which requests are blocked, and which locks are contended. */
inline review(s, notify) {
    EACH(u, TXNS) {
        if
        :: HAS(queued[s], u) && (holders[s] & stalled) && (RIVALS(u, s) & holders[s] & stalled) ->
            WHEN(!HAS(blocked[s], u), ADD(blocked[s], u); ADD(told_blocked[u], s))
        :: else -> WHEN(!BUG_STAY_BLOCKED, REMOVE(blocked[s], u))
        fi
    }
    EACH(u, TXNS) {
        WHEN(HAS(holders[s] & (notify), u) && LACKS_LOWER(u, s) && (RIVALS(u, s) & WAITING(s)), ADD(told_contended[u], s));
#if CUT
        WHEN(HAS(holders[s] & ~keeps_order, u) && missing[u] && (WAITING(s) & CUTS) &&
             (RIVALS(u, s) & WAITING(s) & (BUG_PREEMPT_ONLY_RIVALS -> CUTS : 15)), ADD(told_preempted[u], s))
#endif
    }
    skip
}
#define EVERYONE (15 * !(BUG_CONTENDED_ONLY_ON_ARRIVAL || BUG_NO_NOTICE_AFTER_STALL))

inline review_all() { EACH(shard, SHARDS) { review(shard, EVERYONE) } skip }

inline dequeue(t, s) {
    EACH(u, TXNS) { REMOVE(earlier[AT(u, s)], t) }
    REMOVE(queued[s], t); REMOVE(blocked[s], t); earlier[AT(t, s)] = 0
}

inline release(t, shards) {
    EACH(i, SHARDS) {
        WHEN(HAS(shards, i) && wanted[AT(t, i)],
             dequeue(t, i); REMOVE(holders[i], t); ADD(missing[t], i); REMOVE(told_contended[t], i);
             REMOVE(told_preempted[t], i);
             WHEN(!BUG_CANCEL_BOTH_BLOCKED, REMOVE(told_blocked[t], i)))
    }
    review_all()
}

inline park(t, s) { REMOVE(told_blocked[t], s); release(t, ~BIT(s)); parked[t] = missing[t] & BIT(s) }

inline hold(t, s) { ADD(holders[s], t); CHECK(exclusion, !(RIVALS(t, s) & holders[s])) }

#define T (_pid / SHARDS)
#define S (_pid % SHARDS)
#define MAY_ARRIVE (HAS(missing[T] & ~lost, S) && !HAS(queued[S], T) && !parked[T] && \
                    (!HAS(yielded[T], S) || !LACKS_LOWER(T, S) || BUG_ASK_AGAIN_AT_ONCE))

inline arrive() { ADD(queued[S], T); REMOVE(yielded[T], S); j = EVERYONE | RIVALS(T, S); review(S, j) }

active [PARTS] proctype part() {
end:
    do
    :: d_step { MAY_ARRIVE -> earlier[_pid] = queued[S] & RIVALS(T, S); arrive() }
#if CUT
    :: d_step {  /* A cut may go first. The plain arrival covers the cases in which it does not. */
        MAY_ARRIVE && HAS(CUTS, T) && !((queued[S] | holders[S]) & CUTS) ->
        EACH(u, TXNS) { WHEN(HAS(queued[S] & RIVALS(T, S), u), ADD(earlier[AT(u, S)], T)) }
        arrive()
    }
#endif
    :: d_step {  /* It is granted. */
        HAS(queued[S], T) && !HAS(lost, S) && !(holders[S] & (BUG_LOCK_WHOLE_SHARD -> 15 : RIVALS(T, S))) &&
        (!(earlier[_pid] & WAITING(S)) || BUG_NO_ARRIVAL_ORDER || BUG_WRITE_PASSES_QUEUE && ROW(ORDINARY, T)) ->
        WITNESS(REACH_PASSED_BLOCKED && earlier[_pid]);
        dequeue(T, S); hold(T, S); REMOVE(missing[T], S); REMOVE(parked[T], S);
        j = EVERYONE | (BUG_CONTENDED_ONLY_ON_ARRIVAL -> 0 : BIT(T)); review(S, j)
    }
    :: d_step {
        HAS(told_contended[T], S) && !HAS(CUTS & ~keeps_order, T) && !BUG_NEVER_YIELD ||
        HAS(told_preempted[T], S) && !HAS(CUTS, T) -> release(T, BIT(S)); ADD(yielded[T], S)
    }
    :: d_step { HAS(told_preempted[T], S) && HAS(CUTS, T) && !BUG_CUTS_KEEP_PRIORITY -> told_preempted[T] = 0; ADD(keeps_order, T) }
    :: d_step { HAS(told_blocked[T], S) && !BUG_BLOCKED_KEEPS_LOCKS -> park(T, S) }
    :: d_step { HAS(missing[T] & lost, S) && !parked[T] && !BUG_HOLD_FOR_LOST_SHARD -> park(T, S) }
    :: d_step { HAS(holders[S] & submitted & ~stalled, T) -> REMOVE(holders[S], T); wanted[_pid] = 0; review(S, EVERYONE) }
    :: d_step { T == 0 && losses -> losses--; ADD(lost, S) }
    od
}

#undef T
#define T (_pid - PARTS)
#define HOLDS_ANY(t) HAS(holders[0] | holders[1] | holders[SHARDS - 1], t)
#define MAY_CHOOSE(s, keys) ROW(ANY, T) && !(keys & ~KEYS(T, s)) -> wanted[AT(T, s)] = keys
#define IN_THE_WAY (holders[0] & ~(BUG_EXTEND_BEFORE_APPLY -> ORDINARIES : 0) | (BUG_EXTENSION_PASSES_QUEUE -> 0 : WAITING(0)))
#define MAY_EXTEND (!HAS(lost, 0) && !(RIVALS_FOR(T, 0, ROW(EXTRA, T)) & IN_THE_WAY))

inline choose(s) {
    if
    :: wanted[AT(T, s)] = KEYS(T, s)
    :: MAY_CHOOSE(s, 0)
    :: MAY_CHOOSE(s, 1)
    :: MAY_CHOOSE(s, 5)
    :: MAY_CHOOSE(s, 10)
    fi;
    missing[T] = missing[T] | (wanted[AT(T, s)] > 0) << s
}

inline declare_extra() { wanted[AT(T, 0)] = wanted[AT(T, 0)] | ROW(EXTRA, T) }

active [TXNS] proctype coordinator() {
end:
    do
    :: atomic {
        !HAS(started, T) -> choose(0); choose(1);
#if SHARDS > 2
        choose(2);
#endif
        ADD(started, T)
    }
#if EXTRA
    :: d_step {
        LOCKING(T) && !missing[T] && UNDECLARED(T) && (MAY_EXTEND || !BUG_EXTENSION_WAITS) ->
        if
        :: MAY_EXTEND -> declare_extra(); hold(T, 0)
        :: else -> WHEN(!BUG_RESTART_WITHOUT_KEYS, declare_extra()); release(T, 7)
        fi
    }
#endif
    :: d_step {
        LOCKING(T) && !missing[T] && !UNDECLARED(T) ->
        ADD(submitted, T); told_contended[T] = 0; told_blocked[T] = 0; told_preempted[T] = 0
    }
    :: d_step {
        HAS(submitted & ~finished, T) && !HOLDS_ANY(T) ->
        if
        :: ROW(REPEAT, T) -> REMOVE(started, T); REMOVE(submitted, T)
        :: else -> ADD(finished, T)
        fi
    }
#if STALLS
    :: d_step { stalls && HAS(submitted & ~stalled & ~ORDINARIES, T) && HOLDS_ANY(T) -> stalls--; ADD(stalled, T); review_all() }
    :: d_step { HAS(stalled, T) && !frozen -> REMOVE(stalled, T); review_all() }
#endif
    od
}

#if REPEAT
active proctype observer() {
accept:
    HAS(finished, 0) || timeout;
    CHECK(progress, HAS(finished, 0))
}
#else
active proctype observer() {
accept:
    do  /* Faults may stop at any time, and the present stalls then last forever. */
    :: d_step { (stalls || losses || stalled) && !frozen -> stalls = 0; losses = 0; frozen = (stalled > 0) }
    :: timeout -> break
    od;
    skip;
    d_step {
        EACH(u, TXNS) {
            j = HAS(finished | stalled, u) || (missing[u] & lost);
            EACH(i, SHARDS) { j = j || (RIVALS(u, i) & holders[i] & stalled) }
            CHECK(progress, j)
        }
        skip
    }
}
#endif
