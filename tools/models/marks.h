/* Marks and the ledger. The including model defines HOLDS(t, s) and UNDECIDED(t). Table NODE gives the coordinators. */
#ifndef NODE
#define NODE 0
#endif
#define SAME_NODE(t, u) (ROW(NODE, t) == ROW(NODE, u))
#define USES(t) ((KEYS(t, 0) > 0) | (KEYS(t, 1) > 0) << 1 | (KEYS(t, 2) > 0) << 2)

/* Only the order of grant indexes matters, so the applied index advances only past a value that a grant has used. */
byte applied[SHARDS], index_used;
byte lock_index[PARTS];                    /* In the leader's memory. */
byte mark_index[PARTS], mark_open[PARTS];  /* In the header. */
byte lists[PARTS];                         /* Partners whose lists have the id. The shard's own bit is the coordinator. */

inline advance(s) { applied[s] = applied[s] + HAS(index_used, s); REMOVE(index_used, s) }
inline take_index(t, s) { lock_index[AT(t, s)] = applied[s]; ADD(index_used, s) }

inline mark_grant(t, s) {
    take_index(t, s);
    mark_index[AT(t, s)] = applied[s];
    EACH(u, TXNS) {
        WHEN(u != t && HOLDS(u, s) && !(BUG_OPEN_OMITS_READERS && !WRITTEN(KEYS(u, s))),
             ADD(mark_open[AT(t, s)], lock_index[AT(u, s)]))
    }
}

inline make_header(t) {
    EACH(u, TXNS) {
        EACH(i, SHARDS) {
            WHEN(u != t && SAME_NODE(t, u) && UNDECIDED(u) && KEYS(t, i) && KEYS(u, i) && !BUG_OPEN_OMITS_UNDECIDED,
                 ADD(mark_open[AT(t, i)], mark_index[AT(u, i)]))
        }
    }
}

#define SUPERSEDES(y, x, p) (mark_index[AT(x, p)] < mark_index[AT(y, p)] + BUG_DROP_EQUAL_INDEX \
                             && !HAS(mark_open[AT(y, p)], mark_index[AT(x, p)]))

inline record_commit(t, s) {
    EACH(u, TXNS) {
        EACH(i, SHARDS) {
            WHEN(HAS(lists[AT(u, s)], i) && KEYS(t, i) && (i != s || SAME_NODE(t, u) || BUG_DROP_OTHER_COORDINATOR)
                 && SUPERSEDES(t, u, (BUG_DROP_BY_OWN_MARK -> s : i)),
                 REMOVE(lists[AT(u, s)], i); WITNESS(REACH_FORGOTTEN && !lists[AT(u, s)]))
        }
    }
    lists[AT(t, s)] = (BUG_NO_PARTNER_LIST -> 0 : USES(t) & ~BIT(s)) | (BUG_NO_COORDINATOR_LIST -> 0 : BIT(s))
}
