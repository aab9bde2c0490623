/* Commit and recovery under key locks. locks.pml has the queue that precedes a grant.
 *
 * A shard stands for a Raft group. Its entries in flight apply in any order, and a failover drops the rest with the
 * leader's memory. A reply is the state at some moment before its receiver acts on it.
 * Node s leads shard s, and the coordinators share the links of one more node.
 *
 * agreement: a transaction has one outcome, for every shard and for its client.
 * isolation: it commits on the values that it locked.
 * ordered:   no COMMIT has an earlier timestamp than one of its PREPAREs.
 * progress:  when nothing can move, only a transaction whose outcome no connected shard knows holds locks or waits.
 */
#include "common.h"
#ifndef FAULTS
#define FAULTS 0  /* Failovers, lock timeouts, repeated lock requests and coordinator crashes. */
#endif
#ifndef WRITES
#define WRITES 0  /* Ordinary writes of key a. */
#endif
#ifndef BREAKS
#define BREAKS 0  /* Links that break permanently. */
#endif
#ifndef LOSSES
#define LOSSES 0  /* Shards that are lost permanently. */
#endif
#ifndef AHEAD
#define AHEAD 0   /* The shards whose log time is 1 instead of 0. */
#endif
#define NODES (SHARDS + 1)
#define HOME SHARDS
#define WRITE_A 5

mtype = { PREPARE, COMMIT, ABORT, HELD, REGRANTED, LOGGED, SUBMITTED, DECIDED, STOPPED };

/* Replicated state. */
byte prepared[TXNS], log_time = AHEAD;

/* The leaders' memory. */
mtype lock[PARTS], entry[PARTS];
byte writing;

/* The coordinators' memory. Phase 0 is locking. */
mtype phase[TXNS];
byte granted[TXNS], prepare_sent[TXNS];

/* What node n has heard about a transaction. */
#define BY(t, n) ((t) * NODES + (n))
byte votes[TXNS * NODES], vote_time[TXNS];
mtype verdict[TXNS * NODES];

/* For each node, those to which it has no link, no route for inquiries, and no path at all. */
byte no_link[NODES], no_route[NODES], no_path[NODES], lost;
byte faults = FAULTS, writes = WRITES, breaks = BREAKS, losses = LOSSES;

/* For the assertions only. */
byte changed[TXNS], committed[TXNS], prepare_time;
mtype outcome[TXNS];
hidden byte agreement, isolation, ordered, hops, found;

#define HOLDS(t, s) (lock[AT(t, s)] && !(BUG_OPEN_OMITS_RESOLVING && entry[AT(t, s)] == COMMIT))
#define UNDECIDED(t) (phase[t] == SUBMITTED)
#include "marks.h"

#if TXNS > 2
#error "FREE covers two transactions"
#endif
#define EXCLUDES(t, s, keys) (lock[AT(t, s)] && CONFLICT(KEYS(t, s), keys))
#define FREE(s, keys) (!EXCLUDES(0, s, keys) && !EXCLUDES(TXNS - 1, s, keys))
#define GRANTABLE(t, s) ((FREE(s, KEYS(t, s)) || BUG_GRANT_CONFLICTING) \
                         && (!HAS(writing, s) || !CONFLICT(KEYS(t, s), WRITE_A) || BUG_GRANT_BEFORE_APPLY))
#define LINKED(s) (!HAS(no_link[HOME], s))
#define UP(s) (!HAS(lost, s))
#define UNSUBMITTED(p) (lock[p] == HELD || lock[p] == REGRANTED)

inline conclude(t, result) { CHECK(agreement, !outcome[t] || outcome[t] == result); outcome[t] = result }
inline unlock(p) { lock[p] = 0; lock_index[p] = 0 }
inline clear_votes(t, n) { votes[BY(t, n)] = 0; verdict[BY(t, n)] = 0; REMOVE(vote_time[t], n) }

inline change(s, keys) {
    EACH(u, TXNS) { WHEN(HAS(granted[u] & ~committed[u], s) && (WRITTEN(keys) & KEYS(u, s)), ADD(changed[u], s)) }
}

inline apply(t, s) {
    if
    :: entry[AT(t, s)] == PREPARE ->
        ADD(prepared[t], s);
        WHEN(HAS(log_time, s), ADD(prepare_time, t));
        WITNESS(REACH_BOTH_PREPARED && (prepared[0] & prepared[TXNS - 1]))
    :: else ->
        conclude(t, entry[AT(t, s)]);
        if
        :: entry[AT(t, s)] == COMMIT ->
            CHECK(isolation, !HAS(changed[t], s));
            WHEN(HAS(vote_time[t], s) && !BUG_COMMIT_AT_OWN_TIME, ADD(log_time, s));
            CHECK(ordered, HAS(log_time, s) >= HAS(prepare_time, t));
            ADD(committed[t], s); change(s, KEYS(t, s)); record_commit(t, s)
        :: else
        fi;
        REMOVE(prepared[t], s); unlock(AT(t, s)); clear_votes(t, s)
    fi;
    entry[AT(t, s)] = 0; advance(s)
}

#define MAY_ASK(t, n, s) (s != n && HAS(USES(t), s) && !verdict[BY(t, n)] && !HAS(no_route[n], s) \
                          && (!HAS(votes[BY(t, n)], s) || !HAS(prepared[t], s) && !BUG_ASK_ONCE) \
                          && (entry[AT(t, s)] != PREPARE || BUG_ANSWER_EARLY))

/* Shard s votes, or answers an inquiry, which may have overtaken the prepare request. */
inline ask(t, n, s) {
    WHEN(HAS(log_time, s) && (HAS(prepared[t], s) || !BUG_COMMITTED_VOTE_WITHOUT_TIME), ADD(vote_time[t], n));
    if
    :: HAS(prepared[t], s) ->
        ADD(votes[BY(t, n)], s);
        WHEN(!(USES(t) & ~votes[BY(t, n)] & ~BIT(n)) || BUG_COMMIT_ON_ONE_VOTE, verdict[BY(t, n)] = COMMIT)
    :: lists[AT(t, s)] -> verdict[BY(t, n)] = COMMIT
    :: else -> verdict[BY(t, n)] = ABORT; WHEN(UNSUBMITTED(AT(t, s)) && !BUG_NO_FENCE, unlock(AT(t, s)))
    fi;
    WHEN(verdict[BY(t, n)], votes[BY(t, n)] = 0)
}

#define T (_pid / SHARDS)
#define S (_pid % SHARDS)
#define IN_DOUBT (HAS(prepared[T], S) && !entry[_pid] && UP(S))
active [PARTS] proctype part() {
end:
    do
    :: d_step {
        !phase[T] && KEYS(T, S) && !HAS(granted[T], S) && LINKED(S) && GRANTABLE(T, S) ->
        mark_grant(T, S); lock[_pid] = HELD; ADD(granted[T], S)
    }
    :: d_step {
        HAS(prepare_sent[T], S) && LINKED(S) &&
        (lock[_pid] == HELD || BUG_PREPARE_WITHOUT_LOCK || lock[_pid] == REGRANTED && BUG_PREPARE_UNDER_OTHER_GRANT) ->
        REMOVE(prepare_sent[T], S); lock[_pid] = LOGGED; entry[_pid] = PREPARE
    }
    :: d_step { entry[_pid] && UP(S) -> apply(T, S) }
    :: d_step { UNSUBMITTED(_pid) && (phase[T] == DECIDED || phase[T] == STOPPED) && LINKED(S) -> unlock(_pid) }
    :: d_step { UNSUBMITTED(_pid) && !LINKED(S) && !BUG_LOCK_OUTLIVES_LINK -> unlock(_pid) }

    /* The coordinator hears this shard's vote, and the shard hears the decision. */
    :: d_step { UNDECIDED(T) && MAY_ASK(T, HOME, S) -> ask(T, HOME, S) }
    :: d_step {
        IN_DOUBT && phase[T] == DECIDED && LINKED(S) ->
        clear_votes(T, S); entry[_pid] = verdict[BY(T, HOME)]; WHEN(HAS(vote_time[T], HOME), ADD(vote_time[T], S))
    }

    /* Recovery may start at any time, even while the coordinator is alive. */
    :: d_step { IN_DOUBT && MAY_ASK(T, S, (S + 1) % SHARDS) -> ask(T, S, (S + 1) % SHARDS) }
    :: d_step { IN_DOUBT && MAY_ASK(T, S, (S + 2) % SHARDS) -> ask(T, S, (S + 2) % SHARDS) }
    :: d_step { IN_DOUBT && verdict[BY(T, S)] -> entry[_pid] = verdict[BY(T, S)]; verdict[BY(T, S)] = 0 }

    /* A lock times out, or a repeated request is granted after the first grant has ended. */
    :: d_step { faults && (lock[_pid] == HELD || entry[_pid] == PREPARE && BUG_REVOKE_SUBMITTED) -> faults--; unlock(_pid) }
    :: d_step {
        faults && HAS(prepare_sent[T], S) && !lock[_pid] && LINKED(S) && GRANTABLE(T, S) ->
        faults--; lock[_pid] = REGRANTED; take_index(T, S)
    }
    od
}

#undef T
#define T (_pid - PARTS)
active [TXNS] proctype coordinator() {
end:
    do
    :: d_step { !phase[T] && granted[T] == USES(T) -> make_header(T); phase[T] = SUBMITTED; prepare_sent[T] = USES(T) }
    :: d_step { !phase[T] && granted[T] != USES(T) -> phase[T] = STOPPED }  /* It gives up its locks. */
    :: d_step { UNDECIDED(T) && verdict[BY(T, HOME)] -> conclude(T, verdict[BY(T, HOME)]); phase[T] = DECIDED }
    :: d_step { BUG_ABORT_ON_TIMEOUT && UNDECIDED(T) -> verdict[BY(T, HOME)] = ABORT }
    :: d_step { BUG_VOTE_AFTER_DECISION && phase[T] == DECIDED -> clear_votes(T, HOME); phase[T] = SUBMITTED }
    :: d_step { faults && phase[T] && phase[T] != STOPPED -> faults--; phase[T] = STOPPED; clear_votes(T, HOME) }
    od
}

inline cut(a, b) { ADD(no_link[a], b); ADD(no_link[b], a) }

inline find_routes() {
    EACH(i, NODES) {
        found = BIT(i);
        EACH(hops, SHARDS) {
            u = found;
            EACH(j, NODES) { WHEN(HAS(u, j), found = found | (BIT(NODES) - 1) & ~no_link[j]) }
            no_path[i] = (BIT(NODES) - 1) & ~found;
            WHEN(hops <= (BUG_NO_RELAY -> 0 : (BUG_ONE_RELAY -> 1 : SHARDS)), no_route[i] = no_path[i])
        }
    }
}

#undef S
#define S (_pid - PARTS - TXNS)
active [SHARDS] proctype shard() {
end:
    do
    :: d_step { writes && UP(S) && (FREE(S, WRITE_A) || BUG_WRITE_IGNORES_LOCKS) -> writes--; ADD(writing, S) }
    :: d_step { HAS(writing, S) && UP(S) -> change(S, WRITE_A); REMOVE(writing, S); advance(S) }
    :: d_step {  /* A failover. */
        faults && UP(S) ->
        EACH(u, TXNS) {
            unlock(AT(u, S)); entry[AT(u, S)] = 0; clear_votes(u, S);
            WHEN(HAS(prepared[u], S) && !BUG_NO_REBUILD && !(BUG_REBUILD_ONLY_WRITES && !WRITTEN(KEYS(u, S))),
                 lock[AT(u, S)] = LOGGED; lock_index[AT(u, S)] = mark_index[AT(u, S)])
        }
        REMOVE(writing, S); advance(S); faults--
    }
#if BREAKS
    :: d_step { breaks && LINKED(S) -> cut(S, HOME); find_routes(); breaks-- }
    :: d_step { breaks && !HAS(no_link[S], (S + 1) % SHARDS) -> cut(S, (S + 1) % SHARDS); find_routes(); breaks-- }
#endif
#if LOSSES
    :: d_step { losses && UP(S) -> ADD(lost, S); EACH(i, NODES) { cut(S, i) } find_routes(); losses-- }
#endif
    od
}

#define CANNOT_KNOW(t, n) ((USES(t) & no_path[n]) && !(USES(t) & ~no_path[n] & ~prepared[t]))
active proctype observer() {
    do  /* Faults may stop at any time, so that progress cannot depend on one. */
    :: d_step { faults || breaks || losses -> faults = 0; breaks = 0; losses = 0 }
    :: timeout -> break
    od;
    skip;
    d_step {
        EACH(u, TXNS) {
            CHECK(progress, !UNDECIDED(u) || CANNOT_KNOW(u, HOME));
            EACH(i, SHARDS) {
                CHECK(progress, !UP(i) || !lock[AT(u, i)] || CANNOT_KNOW(u, i));
                CHECK(agreement, outcome[u] != COMMIT || !KEYS(u, i) || HAS(committed[u] | prepared[u], i))
            }
        }
        skip
    }
}
