"""Feature levels: a cluster uses only the features that all its nodes support.

During a rolling upgrade two versions apply the same log. Each new command, entry format, peer message or metadata
change therefore gets a new level and is rejected until the cluster reaches it. The level rises automatically once every
node has announced support (`cluster.changes.RaiseLevel`), and never falls. Older versions then cannot join, and exit
with an error if restarted on their data directory. A new cluster starts at the level its initial members share.

The releases have the levels 1, 18, 22, 29 and 35 (docs/reference/upgrading.md), so a real cluster is at one of these or
at `NEWEST`. The levels between them remain, because log entries and images store their numbers. A gate is named after
its feature, so that the code which tests it says what it is about.

To gate something new, add a constant and a row to the table below. If `NEWEST` is above the released levels, give the
constant that value. Otherwise raise `NEWEST` by one, and change the last row of the table in
docs/reference/upgrading.md. A write's handler sees only the levels that have an entry format (`shard.entry`), so a gate
there needs one too.

| Level | Adds                                                       | Module                                   |
|-------|------------------------------------------------------------|------------------------------------------|
| 1     | Baseline, and the oldest supported level                   | |
| 2     | Introductions in the peer handshake                        | node.transport.handshake                 |
| 3     | Stream node sizes among the replicated thresholds          | values.thresholds                        |
| 4     | Scripts and functions                                      | shard.speculation                        |
| 5     | Evictions logged as distinct from deletions                | node.replica.memory.eviction             |
| 5     | Retried blocking commands keep their queue position        | node.replica.access.blocking             |
| 6     | Multiple shards                                            | cluster.table                            |
| 7     | Idempotent writes                                          | keyspace.idempotency                     |
| 8     | Slot prefixes on image keys                                | keyspace.image_keys                      |
| 9     | Shards replicated on a subset of the nodes                 | cluster.replica_placement                |
| 10    | Slot migration                                             | cluster.slot_moves                       |
| 11    | Slot ownership recovery                                    | sharding.migration.slot_recovery         |
| 11    | Shard quiescence                                           | node.loop.quiescence                     |
| 12    | RESTORE-ASKING; chunked migration of large values          | sharding.migration.chunks                |
| 13    | Joining nodes receive the members' incarnations            | sharding.placement.membership            |
| 14    | Log entry checksums                                        | storage.log_records                      |
| 15    | Bulk migration, with payloads elided for nodes having them | sharding.migration.payload_elision       |
| 16    | Quiescence of the first shard and the metadata group       | node.loop.quiescence                     |
| 17    | Joint consensus when adding to an even number of voters    | raft.membership                          |
| 17    | Merges and splits independent of the proposer's metadata   | cluster.slot_moves                       |
| 18    | Split-off shards inherit generations, to share image files | node.replica.flush.flusher               |
| 18    | Sideloaded log entries                                     | storage.sideloaded                       |
| 19    | Confirmation of eviction after an upgrade                  | node.replica.memory.eviction_hold        |
| 19    | Migration of LRU and LFU history                           | sharding.migration.usage_transfer        |
| 19    | Handshakes report the level, for use at bootstrap          | sharding.placement.reconciler            |
| 20    | Transactions across shards                                 | sharding.transactions                    |
| 20    | Eviction from shards that other nodes lead                 | node.replica.memory.node_eviction        |
| 21    | ACL users in the cluster metadata                          | cluster.users                            |
| 21    | Queries between nodes                                      | node.transport.queries                   |
| 21    | Events and changed keys of shards without a local replica  | features.feeds                           |
| 22    | Redis 8 and Valkey 9 commands; entry format 3              | shard.entry                              |
| 23    | User changes record what configuration files declare       | cluster.users                            |
| 23    | Confirmation of corrected key sizes after an upgrade       | node.replica.memory.recount_hold         |
| 24    | New clusters have the reply formats of Redis 8             | node.base.state                          |
| 24    | Only the owner of a slot expires its keys; entry format 4  | node.replica.access.expiry               |
| 24    | Writes validate and unblock as in Redis 8                  | shard.entry                              |
| 25    | Key locks, and concurrent transactions in a shard          | node.replica.locks                       |
| 26    | Leaders time the stages of sampled requests                | features.monitoring.latency              |
| 26    | Recorded replies of forwarded writes                       | shard.reply_plans                        |
| 26    | Relaying of broken links through a third member            | node.peers.routes                        |
| 26    | Invalidations precede write replies at sibling processes   | features.tracking.write_waits            |
| 26    | Scripts report all keys that they read or write            | node.sessions.script_reads               |
| 26    | Gateways                                                   | features.gateway                         |
| 26    | Watches that survive leader changes and migrations         | node.replica.access.watches              |
| 27    | Transactions forwarded as mixed calls                      | node.forwarding.request_batcher          |
| 27    | Transactions that commit in several shards without PREPARE | sharding.transactions.participant        |
| 28    | Images store large values in pages (image format 3)        | values.btree                             |
| 28    | A migration sends patches for large values that change     | commands.slot_patches                    |
| 29    | JSON documents and search indexes; entry format 5          | datatypes.json, features.search          |
| 30    | Writes are the same on every machine; entry format 6       | shard.entry                              |
| 30    | A JSON.DEL that empties the root deletes the key           | datatypes.json.commands.assignments      |
| 30    | Leaders report waits for CLIENT PAUSE; others are bounded  | sharding.transactions.commit.coordinator |
| 31    | One heartbeat renews all idle groups of two nodes          | node.loop.coalesced_heartbeats           |
| 32    | Slow nodes give up their leaderships                       | node.peers.slow_nodes                    |
| 32    | Cross-shard waiters share placeholders; entry format 7     | sharding.transactions.blocking           |
| 32    | Mass expiry removes neighboring hash fields together       | commands.hash_access                     |
| 32    | The consumer groups of a stream may be stored in pages     | values.paged.groups                      |
| 33    | The metadata has settings, and `replicas` can change       | cluster.shared_settings                  |
| 34    | Searches run on snapshots; new HNSW fields are approximate | features.search.runtime                  |
| 35    | The outgoing stream, and standby clusters                  | features.standby                         |
| 36    | Several clients' reads or scripts are forwarded together   | node.forwarding.shared_calls             |
| 36    | Splits follow sampled requests, and can be undone          | sharding.placement.auto_split            |
| 36    | RESTORE accepts newer RDB versions; entry format 8         | rdb.payload                              |
| 36    | Filters, sketches, time series and vector sets             | datatypes                                |
| 36    | Commands and options of Redis 8.10, and CLUSTERSCAN        | commands.newer_options                   |
| 36    | Images have a key index, so keys can spill (format 4)      | keyspace.spill                           |
| 36    | INFO and CONFIG at a gateway reach the members             | features.admin.member_settings           |
"""

FIRST = 1
INTRODUCTIONS = 2
STREAM_NODES = 3
SCRIPTS = 4
EVICTIONS = 5
WAITER_ORDER = 5
SHARDS = 6
IDEMPOTENT_WRITES = 7
SLOTS_IN_IMAGES = 8
REPLICAS = 9
MOVES = 10
SLOT_RECOVERY = 11
QUIESCENCE = 11
ASKING = 12
INCARNATIONS = 13
LOG_CHECKSUMS = 14
BULK_MIGRATION = 15
FULL_QUIESCENCE = 16
JOINT_PROMOTION = 17
FRESH_PLANS = 17
CHECKPOINTS = 18
SIDELOADING = 18
EVICTION_HOLD = 19
USAGE_HISTORY = 19
HANDSHAKE_LEVELS = 19
TRANSACTIONS = 20
EVICTION_REQUESTS = 20
USERS = 21
PEER_QUERIES = 21
SHARD_FEED = 21
REDIS_8 = 22
DECLARED_USERS = 23
EXACT_SIZES = 23
REDIS_8_FORMATS = 24
OWNER_EXPIRY = 24
KEY_LOCKS = 25
EXACTLY_ONCE = 26
WATCH_RECORDS = 26
GATEWAYS = 26
RELAYS = 26
ORDERED_INVALIDATIONS = 26
ALL_SCRIPT_READS = 26
REQUEST_STAGES = 26
MIXED_TRANSACTIONS = 27
ONE_PHASE_COMMIT = 27
PAGES = 28
JSON_AND_SEARCH = 29
PORTABLE_WRITES = 30
EMPTIED_DOCUMENTS = 30
PAUSE_REPORTS = 30
COALESCED_HEARTBEATS = 31
SHARED_REDIRECT_LEASES = 32
SLOW_NODES = 32
SHARED_WAITS = 32
EXPIRY_BY_POSITION = 32
PAGED_GROUPS = 32
CLUSTER_SETTINGS = 33
SEARCH_SNAPSHOTS = 34
OUTGOING_STREAM = 35
SHARED_CALLS = 36
SAMPLED_SPLITS = 36
NEWER_RDB = 36
MODULE_TYPES = 36
REDIS_8_10 = 36
KEY_INDEX = 36
GATEWAY_ADMINISTRATION = 36
NEWEST = 36
"""The highest level this version supports."""

KEEPS_REDIS_7 = 1 << 16
"""A flag in the level of a log entry, from level 24: its commands act like Redis 7.0 where Redis 8 differs."""
