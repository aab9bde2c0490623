"""What a node must know of a command beyond Redis's flags. It is declared with the command (`traits=`), so that whoever
routes, queues or passes on commands asks for a trait, and never for a name.
"""

from __future__ import annotations

NEEDS_KEYS = "needs_keys"
AFTER_REPLIES = "after_replies"
IN_PLACE = "in_place"
NOT_QUEUED = "not_queued"
EXECUTES_QUEUE = "executes_queue"
WATCHES = "watches"
UNWATCHES = "unwatches"
SELECTS = "selects"
GREETS = "greets"
FOR_CLIENTS = "for_clients"
FOR_LEADER = "for_leader"
AWAITS_LEADER = "awaits_leader"
MAY_WAIT = "may_wait"
FROM_NODES = "from_nodes"
DURING_PAUSE = "during_pause"
PAUSES_WITH_WRITES = "pauses_with_writes"
WALKS_KEYS = "walks_keys"
WALKS_VALUES = "walks_values"
PUBLISHES = "publishes"
URGENT = "urgent"
ALONE = "alone"
NAMES_WAITER = "names_waiter"
BY_NODE = "by_node"
WHILE_SUBSCRIBED = "while_subscribed"
IN_ONE_SHARD = "in_one_shard"
NOT_TWICE = "not_twice"
PICKS = "picks"
SCANS = "scans"
MISSES = "misses"
MISSES_NOTHING = "misses_nothing"
TRIED = "tried"
LOOKS_ONLY = "looks_only"
REACHES_OTHERS = "reaches_others"
NO_LOOKUP = "no_lookup"
ALWAYS_ANSWERS = "always_answers"
TELLS_OF_DATA = "tells_of_data"
NULL_TELLS = "null_tells"
CARRIES_SCRIPT = "carries_script"
NAMES_SCRIPT = "names_script"
SAVES_FIRST = "saves_first"
TELLS_TIME = "tells_time"
BLOCKS_BY_OPTION = "blocks_by_option"
TO_SHARD_CHANNEL = "to_shard_channel"
ONLY_ANSWERS = "only_answers"

TRAITS = {
    NEEDS_KEYS: "A write that changes nothing where none of its keys is there: then it is executed as a read, and costs"
    " no entry. (Who takes work from a queue finds it empty most of the time.)",
    AFTER_REPLIES: "It changes how earlier replies are encoded or sent, or looks at what they tell of: it waits until"
    " all of its session's have been encoded.",
    IN_PLACE: "It concerns the node, and shows or decides what becomes of the data commands before it: it waits until"
    " these are done, and in a transaction it is executed between them. (A transaction's other session commands come"
    " first: how it is routed and answered depends on SELECT and HELLO, what follows it on CLIENT SETNAME.)",
    NOT_QUEUED: "MULTI does not queue it (server.c, processCommand).",
    EXECUTES_QUEUE: "It executes what MULTI has queued.",
    WATCHES: "The session watches keys from then on.",
    UNWATCHES: "The session watches none any more.",
    SELECTS: "The commands behind it are of the database that its argument names.",
    GREETS: "The replies behind it may be of another protocol.",
    FOR_CLIENTS: "An internal command that clients may call too, with its required arguments only.",
    FOR_LEADER: "It concerns its session or a node, and only the leader can execute it.",
    AWAITS_LEADER: "Clients ask it when they have lost their leader: it is answered when there is another.",
    MAY_WAIT: "It may wait for something else than keys.",
    FROM_NODES: "Another node says it to be let in.",
    DURING_PAUSE: "CLIENT PAUSE does not put it off.",
    PAUSES_WITH_WRITES: "CLIENT PAUSE … WRITE puts it off, though it changes no data (Redis: CMD_MAY_REPLICATE).",
    WALKS_KEYS: "A read that looks at keys which it does not name, and passes by those that are due.",
    WALKS_VALUES: "A write that may go through all that its keys hold, so that its last calls say nothing about how"
    " long the next one takes.",
    PUBLISHES: "It sends a message to the channel that its first argument names.",
    URGENT: "A word of the log that clients wait for: it is proposed at once, without waiting for other writes.",
    ALONE: "A word of the log that has an entry of its own, so that nodes can find it there (see `node.migration.payload_elision`).",
    BY_NODE: "The node executes it though it writes: what it writes, the node asks for itself, as a client.",
    WHILE_SUBSCRIBED: "A client that listens to channels by RESP2 may call it: it can tell the replies from messages.",
    TRIED: "What it does is not known before it was executed: the leader does so on trial, and what it wrote is logged"
    " in its place (see `shard.speculation`).",
    MISSES: "A write that looks for its keys as a read does (SET: with GET): one that is not there is a miss.",
    MISSES_NOTHING: "A read for which a key that is not there is no `keymiss`.",
    IN_ONE_SHARD: "It names no keys, and several shards cannot do it.",
    NOT_TWICE: "It names no keys, and is refused if it was done already.",
    PICKS: "It answers one of several: of all shards' answers one is taken.",
    SCANS: "Its first argument is a cursor that says by its slot which shard goes on.",
    LOOKS_ONLY: "It names keys and does not count as a use of them (Redis: LOOKUP_NOTOUCH).",
    REACHES_OTHERS: "It may make a key in another database.",
    NO_LOOKUP: "A read that counts neither as a hit nor as a miss.",
    ALWAYS_ANSWERS: "A read whose reply does not tell whether its one key is there.",
    TELLS_OF_DATA: "It concerns the node, and tells of its data: these must have what its session has written.",
    NULL_TELLS: "A read that answers null only where its one key is not there.",
    NAMES_WAITER: "A word of the log: it names the wait of the command behind it.",
    CARRIES_SCRIPT: "Its first argument is the source of a script.",
    NAMES_SCRIPT: "Its first argument is the SHA-1 of a script.",
    SAVES_FIRST: "It saves unless it has the option NOSAVE, so only that form is allowed while a script is busy.",
    TELLS_TIME: "It answers with the time, which stands still while a script runs.",
    BLOCKS_BY_OPTION: "It blocks only with the option BLOCK, which scripts may not use.",
    TO_SHARD_CHANNEL: "It publishes to a shard channel, which no pattern matches.",
    ONLY_ANSWERS: "A session command that changes nothing and needs no data: what let one call run lets the next.",
}
"""Every trait, and what it means."""
