/* Conventions of all models (docs/design/commit-model.md).
 *
 * A BUG_ macro removes one rule. A REACH_ macro asserts that a state never occurs, to show that it does.
 * tools/model-check defines each of them as 0 or 1. Sets are bit masks.
 * A part is one transaction at one shard. A scenario's table has a hexadecimal digit per transaction, from the left.
 */
#define BIT(n) (1 << (n))
#define HAS(set, n) (((set) >> (n)) & 1)
#define ADD(set, n) set = set | BIT(n)
#define REMOVE(set, n) set = set & ~BIT(n)
#define EACH(i, count) for (i : 0 .. count - 1)
#define WHEN(condition, action) if :: (condition) -> action :: else -> skip fi

#define PARTS (TXNS * SHARDS)
#define AT(t, s) ((t) * SHARDS + (s))
#define ROW(table, t) (((table) >> 4 * (TXNS - 1 - (t))) & 15)

/* The property's name appears in Spin's report, where tools/model-check looks for it. */
#define CHECK(property, condition) property = (condition); assert(property)
hidden byte unreached, progress;
#define WITNESS(condition) CHECK(unreached, !(condition))

/* A lock is a digit: 1 and 2 read the keys a and b, 3 reads both, 5 and A write them, and F is the whole shard. */
#define WRITTEN(lock) ((lock) >> 2)
#define CONFLICT(one, other) ((WRITTEN(one) & (other)) || (WRITTEN(other) & (one)))

/* Tables KEYS0 to KEYS2 give the locks at each shard. */
#ifndef KEYS2
#define KEYS2 0
#endif
#define KEYS(t, s) ROW(((s) == 0 -> KEYS0 : ((s) == 1 -> KEYS1 : KEYS2)), t)

/* Scratch variables, valid within one step. */
hidden byte i, j, u;
