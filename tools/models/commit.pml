/* The cross-shard commit and recovery protocol (docs/transactions.md). Check it with tools/model-check.
 *
 * Two coordinators each run one transaction over all shards. A shard stands for a whole Raft group: its entries commit
 * in order, and a failover loses the leader's memory and either commits or drops the entry in flight. Requests are
 * delayed arbitrarily, and a reply is the state at some moment before its receiver acts on it.
 *
 * Safety: a transaction has one outcome, for every shard and for its client, and commits on the state that it read.
 * Progress: when nothing can move, no shard is locked or prepared and no live coordinator is waiting.
 * Each BUG_ macro removes one rule, and must make the check fail.
 */
#ifndef SHARDS
#define SHARDS 2
#endif
#ifndef FAULTS
#define FAULTS 2
#endif
#define ALL ((1 << SHARDS) - 1)
#define AT(t, s) ((t - 1) * SHARDS + s)
#define HAS(set, s) ((set) & (1 << (s)))
#define SETTLED(s) (entry[s] == 0)

mtype = { PREPARE, COMMIT, ABORT };

/* Replicated state. Transactions are numbered like their coordinators, and 0 is none. */
byte prepared[SHARDS], last_shared[SHARDS];
bool by_coordinator[2 * SHARDS];

/* The leader's memory. */
byte holder[SHARDS], subject[SHARDS], asked[SHARDS];
mtype entry[SHARDS];

mtype request[2 * SHARDS];
byte granted[3];
bool locking[3], done[3];

/* For the assertions only. */
bool changed[2 * SHARDS];
mtype outcome[3];
byte faults;

inline conclude(t, verdict) {
    assert(outcome[t] == 0 || outcome[t] == verdict);
    outcome[t] = verdict
}

inline change_data(s) {
    changed[AT(1, s)] = HAS(granted[1], s) && outcome[1] != ABORT;
    changed[AT(2, s)] = HAS(granted[2], s) && outcome[2] != ABORT
}

inline apply(s) {
    if
    :: entry[s] == PREPARE -> assert(!prepared[s]); prepared[s] = subject[s]
    :: else ->
        conclude(subject[s], entry[s]);
        if
        :: entry[s] == COMMIT ->
            assert(!changed[AT(subject[s], s)]);
            change_data(s);
#ifndef BUG_FORGET_COMMIT
            last_shared[s] = subject[s];
#endif
#ifndef BUG_FORGET_COORDINATOR
            by_coordinator[AT(subject[s], s)] = true
#endif
        :: else
        fi;
        prepared[s] = 0; holder[s] = 0; asked[s] = 0
    fi;
    entry[s] = 0; subject[s] = 0
}

/* A shard that reports "aborted" revokes the lock, so that a delayed prepare request fails. */
inline fence(t, s) {
#ifndef BUG_NO_FENCE
    holder[s] = (holder[s] == t -> 0 : holder[s]);
#endif
    skip
}

#ifdef BUG_ANSWER_EARLY
#define CAN_ANSWER(s) true
#else
#define CAN_ANSWER(s) SETTLED(s)
#endif

inline handle(t, s) {
    if
#ifdef BUG_PREPARE_WITHOUT_LOCK
    :: request[AT(t, s)] == PREPARE && !prepared[s] -> entry[s] = PREPARE; subject[s] = t
#else
    :: request[AT(t, s)] == PREPARE && holder[s] == t -> entry[s] = PREPARE; subject[s] = t
#endif
    :: request[AT(t, s)] != PREPARE && prepared[s] == t -> entry[s] = request[AT(t, s)]; subject[s] = t
    :: request[AT(t, s)] == ABORT && prepared[s] != t && holder[s] == t -> holder[s] = 0
    :: else
    fi;
    request[AT(t, s)] = 0
}

proctype shard(byte s) {
end:
    do
    :: d_step { !SETTLED(s) -> apply(s) }
    :: d_step { SETTLED(s) && request[AT(1, s)] -> handle(1, s) }
    :: d_step { SETTLED(s) && request[AT(2, s)] -> handle(2, s) }
    /* A failover, or a timeout that revokes the lock. A single-shard write may follow. */
    :: atomic {
        faults < FAULTS -> faults++;
        if
        :: !SETTLED(s) -> apply(s)
        :: entry[s] = 0; subject[s] = 0
        fi;
        holder[s] = 0; asked[s] = 0;
        if
#ifdef BUG_WRITE_WHILE_PREPARED
        :: change_data(s)
#else
        :: !prepared[s] -> change_data(s)
#endif
        :: skip
        fi
    }
    :: d_step { SETTLED(s) && holder[s] && done[holder[s]] && !prepared[s] -> holder[s] = 0 }
    /* Recovery may start at any time, even while the coordinator is alive. */
    :: d_step {
        SETTLED(s) && prepared[s] && asked[s] < SHARDS && CAN_ANSWER(asked[s]) ->
        if
        :: prepared[asked[s]] == prepared[s] || last_shared[asked[s]] == prepared[s] -> asked[s]++
        :: else -> fence(prepared[s], asked[s]); entry[s] = ABORT; subject[s] = prepared[s]
        fi
    }
    :: d_step { SETTLED(s) && prepared[s] && asked[s] == SHARDS -> entry[s] = COMMIT; subject[s] = prepared[s] }
    od
}

#define FREE(s) (!holder[s] && !prepared[s] && SETTLED(s))
#define HAS_LOWER(s) ((granted[t] & ((1 << s) - 1)) == (1 << s) - 1)
#define MAY_LOCK(s) (!HAS(granted[t], s) && FREE(s) && (!HAS(yielded, s) || HAS_LOWER(s)))
#define MUST_YIELD(s) (holder[s] == t && !HAS_LOWER(s) && locking[3 - t] && !HAS(granted[3 - t], s))

inline lock(s) { holder[s] = t; granted[t] = granted[t] | 1 << s; changed[AT(t, s)] = false }
inline give_up(s) { holder[s] = 0; granted[t] = granted[t] & ~(1 << s); yielded = yielded | 1 << s }

proctype coordinator(byte t) {
    byte i, yielded;
    mtype verdict = COMMIT;
    locking[t] = true;
    do
    :: d_step { MAY_LOCK(0) -> lock(0) }
    :: d_step { MAY_LOCK(1) -> lock(1) }
    :: d_step { MAY_LOCK((SHARDS - 1)) -> lock((SHARDS - 1)) }
#ifndef BUG_NEVER_YIELD
    :: d_step { MUST_YIELD(1) -> give_up(1) }
    :: d_step { MUST_YIELD((SHARDS - 1)) -> give_up((SHARDS - 1)) }
#endif
    :: atomic { granted[t] == ALL -> locking[t] = false; yielded = 0; break }
    :: atomic { faults < FAULTS -> faults++; goto stopped }
    od;
    do
    :: d_step { i < SHARDS -> request[AT(t, i)] = PREPARE; i++ }
    :: atomic { i == SHARDS -> i = 0; break }
    :: atomic { faults < FAULTS -> faults++; goto stopped }
    od;
    do  /* A vote, or the reply to an inquiry that overtook the request. */
    :: d_step {
        i < SHARDS && CAN_ANSWER(i) ->
        if
        :: prepared[i] == t || last_shared[i] == t || by_coordinator[AT(t, i)] -> i++
        :: else -> fence(t, i); verdict = ABORT; i = SHARDS
        fi
    }
#ifdef BUG_ABORT_ON_TIMEOUT
    :: d_step { i < SHARDS -> verdict = ABORT; i = SHARDS }
#endif
    :: atomic { i == SHARDS -> conclude(t, verdict); i = 0; break }
    :: atomic { faults < FAULTS -> faults++; goto stopped }
    od;
    do  /* The decision may be lost. */
    :: d_step { i < SHARDS && !request[AT(t, i)] && (prepared[i] == t || holder[i] == t) -> request[AT(t, i)] = verdict; i++ }
    :: d_step { i < SHARDS -> i++ }
    :: i == SHARDS -> break
    od;
stopped:
    atomic { done[t] = true; locking[t] = false; i = 0; yielded = 0; verdict = 0 }
}

init {
    byte s;
    atomic {
        for (s : 0 .. SHARDS - 1) { run shard(s) }
        run coordinator(1);
        run coordinator(2)
    }
    timeout;
    atomic {
        assert(done[1] && done[2]);
        for (s : 0 .. SHARDS - 1) {
            assert(FREE(s));
#ifndef BUG_FORGET_COORDINATOR
            assert(by_coordinator[AT(1, s)] == (outcome[1] == COMMIT));
            assert(by_coordinator[AT(2, s)] == (outcome[2] == COMMIT))
#endif
        }
    }
}
