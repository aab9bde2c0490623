/* A transaction that executes at its own time, beside readers and expiry. Key k is due at time 1.
 *
 * A script runs "if k exists, set j", and may also PERSIST k. One client reads k and j, by ordinary commands or in
 * transactions. Another shard's clock may put a transaction's time ahead of this shard's.
 *
 * linearizable: once the client has seen k expired, nothing that is ordered later sees it alive.
 * repeatable:   the COMMIT sees what the plan saw.
 * causal:       the script does not see an expiry that is later than its own time.
 */
#include "common.h"

mtype = { SHARED, EXCLUSIVE };
mtype script_lock, reader_lock;  /* On k. */
bool clock, stored = true, persistent, prepared, j_set;

/* For the assertions only. */
bool saw_expired, script_follows_expiry, script_follows_deadline;
hidden byte linearizable, repeatable, causal;

#define DUE(at) (stored && !persistent && (at))
#define ALIVE(at) (stored && !DUE(at))
#define COMPATIBLE(mode, other) (!other || mode == SHARED && other == SHARED)

inline choose_lock() {
    if :: mode = SHARED :: mode = EXCLUSIVE fi;
    if :: own_time = clock :: own_time = 1 fi
}
inline expire(at) { WHEN(DUE(at), stored = false; clock = 1) }
inline observe(at) { CHECK(linearizable, !(saw_expired && ALIVE(at))); saw_expired = !ALIVE(at) }

active proctype shard() {
    clock = 1;
end:
    atomic { !script_lock && !reader_lock || BUG_EXPIRE_LOCKED -> expire(clock) }
}

active proctype script() {
    mtype mode;
    bool own_time, planned;
    atomic { choose_lock() }  /* It locks j, and then k by extension. */
restart:
    atomic { COMPATIBLE(mode, reader_lock) -> script_lock = mode; own_time = own_time || clock && !BUG_EXTENSION_KEEPS_TIME }
    atomic {
        WHEN(DUE(own_time) && mode == SHARED, script_lock = 0; mode = EXCLUSIVE; goto restart);
        planned = ALIVE(own_time)
    }
    atomic { prepared = true; clock = clock || own_time }
    atomic {
        CHECK(repeatable, planned == ALIVE(own_time || BUG_EXECUTE_AT_LOG_TIME && clock));
        CHECK(causal, planned || own_time);
        CHECK(linearizable, !(planned && script_follows_expiry));
        WITNESS(REACH_EARLIER_TIME && planned && script_follows_deadline);
        expire(own_time);
        if :: mode == EXCLUSIVE -> persistent = true :: skip fi;
        j_set = planned; prepared = false; script_lock = 0
    }
}

active proctype client() {
    mtype mode;
    bool own_time;
    do
    /* GET j. Reads wait only for prepared writes. */
    :: atomic { !prepared && !j_set -> script_follows_expiry = saw_expired; script_follows_deadline = clock }
    /* GET k. To see the key expired is to write it. */
    :: atomic { !(prepared && script_lock == EXCLUSIVE) && (!DUE(clock) || BUG_READ_DUE_KEY && script_lock) -> observe(clock) }
    :: atomic { !script_lock -> expire(clock); observe(clock) }
    :: atomic { choose_lock() }
       atomic { COMPATIBLE(mode, script_lock) -> reader_lock = mode; own_time = own_time || clock }
       atomic {
           if
           :: mode == EXCLUSIVE || !DUE(own_time) -> expire(own_time); observe(own_time)
           :: else -> WHEN(BUG_SHARE_DUE_KEY, clock = 1; observe(own_time))
           fi;
           reader_lock = 0
       }
    od
}
