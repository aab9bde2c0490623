"""Command traits: dispatch properties beyond Redis's flags.

Traits are declared with each command (`traits=`), so that routing, queuing and forwarding never test command names.
"""

from __future__ import annotations

NEEDS_KEYS = "needs_keys"
AFTER_COMMITS = "after_commits"
AFTER_REPLIES = "after_replies"
IN_PLACE = "in_place"
NOT_QUEUED = "not_queued"
BEGINS_QUEUE = "begins_queue"
EXECUTES_QUEUE = "executes_queue"
WATCHES = "watches"
UNWATCHES = "unwatches"
SELECTS = "selects"
SETS_CACHING = "sets_caching"
SETS_PROTOCOL = "sets_protocol"
FOR_CLIENTS = "for_clients"
FOR_LEADER = "for_leader"
ASKS_PEERS = "asks_peers"
AWAITS_LEADER = "awaits_leader"
MAY_WAIT = "may_wait"
FROM_NODES = "from_nodes"
DURING_PAUSE = "during_pause"
PAUSES_WITH_WRITES = "pauses_with_writes"
WALKS_KEYS = "walks_keys"
WALKS_VALUES = "walks_values"
PUBLISHES = "publishes"
URGENT = "urgent"
MUST_LOG = "must_log"
ALONE = "alone"
NAMES_WAITER = "names_waiter"
BY_NODE = "by_node"
WHILE_SUBSCRIBED = "while_subscribed"
SUBSCRIBES = "subscribes"
IN_ONE_SHARD = "in_one_shard"
COORDINATED = "coordinated"
NOT_TWICE = "not_twice"
PICKS = "picks"
SCANS = "scans"
SCANS_CLUSTER = "scans_cluster"
MISSES = "misses"
NO_KEYMISS = "no_keymiss"
SPECULATIVE = "speculative"
NO_TOUCH = "no_touch"
ALWAYS_TOUCHES = "always_touches"
CROSS_DATABASE = "cross_database"
NO_LOOKUP = "no_lookup"
OPAQUE_REPLY = "opaque_reply"
REPORTS_DATA = "reports_data"
COUNTS_HITS = "counts_hits"
NULL_IS_MISS = "null_is_miss"
CARRIES_SCRIPT = "carries_script"
NAMES_SCRIPT = "names_script"
READS_LIBRARY = "reads_library"
IN_ANY_SHARD = "in_any_shard"
SAVES_FIRST = "saves_first"
RETURNS_TIME = "returns_time"
BLOCKS_BY_OPTION = "blocks_by_option"
TO_SHARD_CHANNEL = "to_shard_channel"
STATELESS = "stateless"
WHILE_UNCONFIRMED = "while_unconfirmed"
SHOWS_CREDENTIALS = "shows_credentials"
CHANGES_USERS = "changes_users"
LIGHT = "light"
POPS = "pops"
MOVES_ELEMENT = "moves_element"
MOVES_ELEMENTS = "moves_elements"
PUSHES_LEFT = "pushes_left"
PUSHES_RIGHT = "pushes_right"
ADDS_NO_ELEMENTS = "adds_no_elements"
METADATA_ONLY = "metadata_only"
CARRIES_PAYLOAD = "carries_payload"
NOT_IN_REDIS = "not_in_redis"

TRAITS = {
    NEEDS_KEYS: (
        "A write that is a no-op if none of its keys exist. It then runs as a read and is not logged, which makes "
        "polling an empty queue cheap."
    ),
    AFTER_REPLIES: (
        "Waits until the session's earlier replies are encoded, because it affects their encoding or delivery, or "
        "observes their commands' effects."
    ),
    IN_PLACE: (
        "A session command that observes or affects earlier data commands. It waits for them, and keeps its "
        "position in a transaction. Other session commands in a transaction run first, because routing and replies "
        "depend on SELECT and HELLO, and later commands on CLIENT SETNAME."
    ),
    NOT_QUEUED: "Runs immediately inside MULTI (server.c, processCommand).",
    BEGINS_QUEUE: "Starts a transaction.",
    EXECUTES_QUEUE: "Executes the commands queued by MULTI.",
    WATCHES: "Adds to the session's watched keys.",
    UNWATCHES: "Clears the session's watched keys.",
    SELECTS: "Selects the database for subsequent commands.",
    SETS_CACHING: "Decides whether the next reads are tracked for client-side caching.",
    SETS_PROTOCOL: "May change the protocol version of subsequent replies.",
    FOR_CLIENTS: "An internal command that clients may call too, with its required arguments only.",
    FOR_LEADER: "A session command that only the leader can execute.",
    AFTER_COMMITS: "It takes no lock, but must see acknowledged transactions (`report_barrier`).",
    ASKS_PEERS: "With `for_leader`: any node can execute it by querying its peers, while another shard has a leader.",
    AWAITS_LEADER: "Used by clients to rediscover the leader, so the reply waits until one is elected.",
    MAY_WAIT: "May block on something other than keys.",
    FROM_NODES: "Sent by another node to request admission.",
    DURING_PAUSE: "Exempt from CLIENT PAUSE.",
    PAUSES_WITH_WRITES: "Held by CLIENT PAUSE WRITE although it changes no data (Redis: CMD_MAY_REPLICATE).",
    WALKS_KEYS: "A read that iterates over the keyspace, skipping expired keys.",
    WALKS_VALUES: (
        "A write that builds its result from whole values, as SUNIONSTORE does, so earlier calls do not predict its "
        "duration. It must declare `growth`. A write that scans one value in place, as LREM does, is not meant. "
        "Or a read that may take as long, and can continue in time slices (`commands.unfinished`)."
    ),
    PUBLISHES: "Publishes to the channel in its first argument.",
    URGENT: "An internal command that clients are waiting on. It is proposed without a batching delay.",
    MUST_LOG: "An internal command that is issued only once, so it outlasts the rejection of a held-back batch.",
    ALONE: "An internal command with its own log entry, so that `migration.payload_elision` can find it.",
    BY_NODE: "A write that runs as a session command. The node issues the actual writes as an internal client.",
    WHILE_SUBSCRIBED: "Allowed in RESP2 subscriber mode, because its replies are distinguishable from messages.",
    SUBSCRIBES: "Changes subscriptions, which need not wait until the peers know of earlier changes.",
    SPECULATIVE: (
        "Its effects are unknown in advance, so the leader executes it speculatively and logs the resulting writes "
        "instead (see `shard.speculation`)."
    ),
    MISSES: "A write whose lookups count as keyspace hits and misses (for SET, only with GET).",
    NO_KEYMISS: "A read that emits no `keymiss` event.",
    IN_ONE_SHARD: "A keyless command that cannot span several shards.",
    COORDINATED: (
        "Its handler runs at the coordinator, even with one shard, and uses the shards through internal commands "
        "(`features.search.commands`). It declares `locks`."
    ),
    NOT_TWICE: "A keyless command that fails if it is repeated.",
    PICKS: "Runs on all shards, and one of their replies is returned.",
    SCANS: "Routed by the slot encoded in its first argument, a cursor.",
    SCANS_CLUSTER: "With `scans`: it covers all shards for every client, as a SCAN (`commands.cluster_scan`).",
    NO_TOUCH: "Does not update the LRU or LFU data of its keys (Redis: LOOKUP_NOTOUCH).",
    ALWAYS_TOUCHES: "A read that counts as an access even after CLIENT NO-TOUCH.",
    CROSS_DATABASE: "May create a key in another database.",
    NO_LOOKUP: "A read that counts neither as a hit nor as a miss.",
    OPAQUE_REPLY: "A single-key read whose reply does not reveal whether the key exists.",
    REPORTS_DATA: "A session command that reports on local data, which must include the session's own writes.",
    COUNTS_HITS: "A read whose handler counts its keyspace hits and misses.",
    NULL_IS_MISS: "A single-key read that returns null only if the key is missing.",
    NAMES_WAITER: "An internal command that sets the waiter token of the next command.",
    CARRIES_SCRIPT: "Its first argument is the source of a script.",
    NAMES_SCRIPT: "Its first argument is the SHA-1 of a script.",
    READS_LIBRARY: "A session command that reports on scripts or functions, so a coordinator runs it like a script.",
    IN_ANY_SHARD: "Tests whether things exist. For clients that see one server, it is enough that one shard has them.",
    SAVES_FIRST: "It saves unless it has the option NOSAVE, so only that form is allowed while a script is busy.",
    RETURNS_TIME: "Returns the time, which is frozen while a script runs.",
    BLOCKS_BY_OPTION: "It blocks only with the option BLOCK.",
    TO_SHARD_CHANNEL: "It publishes to a shard channel, which no pattern matches.",
    STATELESS: "A session command without side effects or data access, so one admission check covers a run.",
    WHILE_UNCONFIRMED: (
        "An admin command that anonymous clients may run at a node that cannot confirm its users: it gives them no "
        "credentials, and changes no settings, users, members or placement."
    ),
    LIGHT: (
        "A write whose cost follows from the size of its request and whose reply is short, although its flags do not "
        "show that. The calls of several clients may then be forwarded together."
    ),
    CHANGES_USERS: "Refused outside a primary cluster, like a write.",
    SHOWS_CREDENTIALS: "Like `while_unconfirmed`, but its reply may reveal users' passwords or hashes, if any exist.",
    POPS: "It only takes elements or stream entries, so it cannot serve a client that is blocked on its keys.",
    MOVES_ELEMENT: "It moves one element from its first key to its second, where it can serve one blocked client.",
    MOVES_ELEMENTS: "Like `moves_element`, for any number of elements and blocked clients.",
    PUSHES_LEFT: "It only adds elements at the head of the list at its first key.",
    PUSHES_RIGHT: "It only adds elements at the tail of the list at its first key.",
    ADDS_NO_ELEMENTS: "A write other than a pop that cannot serve a client that is blocked on a list or sorted set.",
    METADATA_ONLY: "It needs only the existence, type, size or deadline of its keys, so cold values are not loaded.",
    CARRIES_PAYLOAD: "It takes a DUMP payload, whose type may need a higher feature level than the command.",
    NOT_IN_REDIS: (
        "Neither Redis nor Valkey has it, so the manual lists it as an addition, and no test compares it with them. "
        "The subcommands of REDRAFT do not need this trait."
    ),
}
"""Every trait, and what it means."""
