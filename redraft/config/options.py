"""The options, declared once: name, kind of value, default, what it does.

Everything else is made from these rows: the attributes of `Settings`, CONFIG GET and SET, `redraft server --help`, and
`conf/redraft.conf` (written by `tools/conf`). Names, aliases, bounds and defaults are Redis 7.0's, except where a row
says why not. An option that Redis has and that means nothing here stands in inert_options.py.

Invariants (checked when the table is built): names and aliases are unique; each default fits its kind.

Security settings that are refused are in `inert_options.UNENFORCEABLE`; `user` lines are read by access_rules.py.

The file is long because it is one table, with a row for each option.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from redraft.config.archive_location import ArchiveLocation
from redraft.config.ignored_options import INERT
from redraft.config.list_types import EventClasses, OutputLimitsKind, Percentiles, Renames, Words
from redraft.config.scalar_types import (
    LONG_MAX,
    UINT_MAX,
    Bool,
    Directory,
    Enum,
    Int,
    IntOrAuto,
    Kind,
    Memory,
    Octal,
    OptionalEnum,
    Secret,
    Switch,
    Text,
)
from redraft.ids import MOST_SHARDS


@dataclass(frozen=True, slots=True)
class Option:
    """One option.

    `default` is written as in a file. `mutable` says whether CONFIG SET may change it. CONFIG GET tells a `hidden`
    option only when it is asked for by its whole name. `inert` says why the option has no effect; empty where it has. A
    `settled` value cannot change, but CONFIG SET accepts the value that it has: Redis lets it change, or has no such
    option. A `volatile` value is the name of a file whose contents matter: to set it to what it is has them read again.
    """

    name: str
    kind: Kind
    default: tuple[str, ...]
    help: str
    section: str
    alias: str = ""
    mutable: bool = True
    hidden: bool = False
    inert: str = ""
    volatile: bool = False
    settled: bool = False

    @property
    def attribute(self) -> str:
        """The attribute of `Settings` that holds the value."""
        return self.name.replace("-", "_")

    @property
    def default_value(self) -> Any:
        """The default, parsed."""
        return self.kind.parse(self.default)


MAX_PROCESSES = 64

NETWORK = "Network"
CLIENTS = "Clients and security"
TLS = "TLS"
HTTP = "HTTP"
GENERAL = "General"
LOG = "Log of the server (what it tells people)"
DURABILITY = "Durability"
IMAGE = "Image: the data on disk"
ARCHIVE = "Archive"
RAFT = "Raft and reads"
MEMORY = "Memory and eviction"
EXPIRY = "Expiry and background work"
WATCHING = "Slow log, latency, events"
ENCODINGS = "Thresholds of compact encodings"
INERT_SECTION = "Options of Redis that change nothing here"

SECTIONS = {
    NETWORK: "Where the server listens.",
    CLIENTS: "What clients may do and how much of the server they may take.",
    TLS: "Encrypted connections, for clients and between nodes; the names are those of Redis. Files are in PEM. "
    "CONFIG SET of one of them reads them all again, or leaves all as it was: set tls-cert-file to what it is after "
    "its file was renewed. Chains are verified, names of hosts are not, as in Redis.",
    HTTP: "A port for operators and their tools, beside that for clients: health, metrics, and keys for those who have "
    "no Redis client. It is bound like the other, and asks for the same password.",
    GENERAL: "Where the data are and how many databases there are.",
    LOG: "Lines for people or machines, written by a thread of their own, so that no client waits for a disk.",
    DURABILITY: "When a write counts as kept.",
    IMAGE: "Memory is flushed to an image, key by key while writes go on; after that the Raft log before it can go.",
    ARCHIVE: "Backups, and every write since, somewhere else: the cluster can be restored as it was at any second "
    "(redraft restore --at).",
    RAFT: "Times of the consensus and the promise that a read gives.",
    MEMORY: "How much memory the keys may take and which of them go when it is full.",
    EXPIRY: "How keys past their time are removed, and when memory is given back.",
    WATCHING: "What the server writes down about itself for you to read.",
    ENCODINGS: "Up to these sizes OBJECT ENCODING reports the compact form, as Redis does; clients look at it.",
    INERT_SECTION: "They are accepted, kept and told by CONFIG GET, so that tools and files made for Redis work. "
    "A value other than the default is mentioned in the log when the server starts.",
}


def _row(section: str, name: str, kind: Kind, default: str | Sequence[str], text: str, **more: Any) -> Option:
    return Option(name, kind, (default,) if isinstance(default, str) else tuple(default), text, section, **more)


_YES_NO = Bool()
_SIZE = Memory()
_COUNT = Int(0, LONG_MAX)
_TEXT = Text()

_LIVE = (
    _row(NETWORK, "bind", Words(16, "Too many bind addresses specified."), ("127.0.0.1", "-::1"),
         "Addresses to listen on. One that begins with - may be missing on this machine; * is every IPv4 address and "
         "::* every IPv6 address. Redis listens everywhere by default; redraft only on loopback, and so it does when "
         "this is empty (where Redis 7 has no TCP port at all)."),
    _row(NETWORK, "port", Int(0, 65535), "6379",
         "TCP port. 0 takes any free one, and the ready line tells which; with tls-port 0 is none at all, as in "
         "Redis. Other nodes hear of a change, but those that name this one in initial-cluster look for it there."),
    _row(NETWORK, "tcp-backlog", Int(), "511",
         "Connections the system may hold that have not been accepted yet (bounded by net.core.somaxconn).",
         mutable=False),
    _row(NETWORK, "unixsocket", _TEXT, "", "Path of a Unix socket to listen on too; none when empty.", mutable=False),
    _row(NETWORK, "unixsocketgroup", _TEXT, "",
         "Group that owns that socket; the process's group when empty.", settled=True),
    _row(NETWORK, "unixsocketperm", Octal(), "0",
         "File mode of that socket, in octal; 0 leaves it to the umask.", mutable=False),
    _row(NETWORK, "protected-mode", _YES_NO, "yes",
         "While there is no password, answer only clients on this machine, even where bind lets others in."),
    _row(NETWORK, "tcp-keepalive", Int(), "300",
         "Seconds of silence after which TCP asks whether a client is still there; 0 never asks."),
    _row(NETWORK, "timeout", Int(), "0", "Close a client that is idle for so many seconds; 0 never does."),

    _row(CLIENTS, "requirepass", Secret(), "",
         "Password of the default user; no AUTH is needed when empty. Without a cluster-secret it is the secret of the "
         "nodes' links too: it must be the same on all, and after CONFIG SET on one of them a link that breaks is made "
         "again only when the other has it too."),
    _row(CLIENTS, "aclfile", _TEXT, "",
         "File of Redis ACL rules, read at startup. There, and in user lines of the configuration, \"user default on "
         ">PASSWORD ~* &* +@all\" sets requirepass; a node refuses to start with rules that it cannot enforce.",
         mutable=False),
    _row(CLIENTS, "acl-pubsub-default", Enum(("allchannels", "resetchannels")), "resetchannels",
         "Whether ACL rules grant all channels without &* (allchannels) or none (resetchannels)."),
    _row(CLIENTS, "maxclients", Int(1, UINT_MAX), "10000",
         "Connections at a time; a client over the limit is told so and closed. Other nodes do not count. A start "
         "lowers it to what the limit of file descriptors (ulimit -n) leaves room for."),
    _row(CLIENTS, "proto-max-bulk-len", Memory(1 << 20), "512mb",
         "The longest key, value or other argument that is accepted."),
    _row(CLIENTS, "client-query-buffer-limit", Memory(1 << 20), "1gb",
         "A client whose unfinished request grows beyond this is closed."),
    _row(CLIENTS, "client-output-buffer-limit", OutputLimitsKind(),
         ("normal", "0", "0", "0", "replica", "256mb", "64mb", "60", "pubsub", "32mb", "8mb", "60"),
         "Close a client that does not read its replies: class, hard limit, soft limit and the seconds for which the "
         "soft one may be passed; 0 is no limit. Classes: normal, pubsub, replica (no client is of this class)."),
    _row(CLIENTS, "enable-debug-command", OptionalEnum(("no", "yes", "local"), "yes"), "",
         "Which clients may call DEBUG: all (yes), those on this machine (local), or none (no, recommended in "
         "production). Unset is like yes, except that DEBUG SET-DISABLE-DENY-SCRIPTS is refused.",
         mutable=False),
    _row(CLIENTS, "rename-command", Renames(), "",
         "A command, and the name by which clients of this node call it in its place; \"\" for not at all. A line for "
         "each command. Give all nodes of a cluster the same lines.",
         mutable=False),

    _row(TLS, "tls-port", Int(0, 65535), "0",
         "TCP port for TLS, beside the other or (with port 0) instead of it; 0 is none."),
    _row(TLS, "tls-cert-file", _TEXT, "",
         "This node's certificate, and behind it those that lead to the CA's.", volatile=True),
    _row(TLS, "tls-key-file", _TEXT, "", "The certificate's private key.", volatile=True),
    _row(TLS, "tls-key-file-pass", Secret(), "", "Password of that file, where it has one."),
    _row(TLS, "tls-client-cert-file", _TEXT, "",
         "Another certificate, to show to the nodes that this one dials; that of tls-cert-file when empty.",
         volatile=True),
    _row(TLS, "tls-client-key-file", _TEXT, "", "Its private key.", volatile=True),
    _row(TLS, "tls-client-key-file-pass", Secret(), "", "Password of that file."),
    _row(TLS, "tls-ca-cert-file", _TEXT, "",
         "Certificates of the CAs by which clients and other nodes are known.", volatile=True),
    _row(TLS, "tls-ca-cert-dir", _TEXT, "",
         "Directory of such certificates, named by their hashes (openssl rehash).", volatile=True),
    _row(TLS, "tls-auth-clients", Enum(("no", "yes", "optional")), "yes",
         "Whether clients must show a certificate of such a CA: yes; no; optional, if they show one it must be good."),
    _row(TLS, "tls-cluster", _YES_NO, "no",
         "Links to other nodes, snapshots and join use TLS, and no other node is let in without it. It is the same for "
         "all nodes, and each one's address (announce-address, initial-cluster, join) is then that of its tls-port; so "
         "are those of MOVED and CLUSTER SLOTS. The cluster-secret is asked for all the same.", settled=True),
    _row(TLS, "tls-protocols", _TEXT, "",
         "Versions to speak, in quotes with spaces between: TLSv1 TLSv1.1 TLSv1.2 TLSv1.3; the last two when empty."),
    _row(TLS, "tls-ciphers", _TEXT, "",
         "Ciphers up to TLS 1.2, as openssl-ciphers(1) writes them; OpenSSL's when empty."),
    _row(TLS, "tls-prefer-server-ciphers", _YES_NO, "no", "Let the node's order of ciphers count, not the client's."),
    _row(TLS, "tls-dh-params-file", _TEXT, "", "Parameters for Diffie-Hellman up to TLS 1.2.", volatile=True),

    _row(HTTP, "http-port", Int(-1, 65535), "-1",
         "TCP port for HTTP; -1 is none, 0 takes any free one, and the log tells which. With processes each has one of "
         "its own, from this one on.", settled=True),
    _row(HTTP, "http-tls", _YES_NO, "no",
         "Speak HTTPS there, with the certificates of the section TLS; tls-auth-clients counts here, too.",
         settled=True),

    _row(GENERAL, "dir", Directory(), "./redraft-data",
         "Directory of the data. It is made when absent and belongs to one process at a time.", mutable=False),
    _row(GENERAL, "databases", Int(1), "16", "Databases that SELECT may choose.", mutable=False),
    _row(GENERAL, "scan-order", Enum(("slot", "key")), "slot",
         "The order of SCAN across calls. slot: a cursor is valid at every node and after a restart. key: ascending "
         "keys, but only the node that issued a cursor knows it, and an unknown cursor restarts the scan. A cluster "
         "that has or had several shards always scans by slot."),

    _row(LOG, "loglevel", Enum(("debug", "verbose", "notice", "warning")), "notice",
         "How much is told: debug (everything), verbose, notice (what an operator wants), warning (what "
         "matters most)."),
    _row(LOG, "logfile", _TEXT, "", "File for the log; standard output when empty.", mutable=False),
    _row(LOG, "log-format", Enum(("human", "json")), "human",
         "human: lines as Redis writes them. json: one object a line.", settled=True),
    _row(LOG, "hide-user-data-from-log", _YES_NO, "no",
         "Log unexpected exceptions without their messages, which may quote a key or value."),
    _row(LOG, "log-rotate-size", _SIZE, "0",
         "Begin a new log file when this one reaches the size; 0 never does.", settled=True),
    _row(LOG, "log-rotate-interval", Int(), "0",
         "Begin a new log file every so many seconds; 0 never does.", settled=True),
    _row(LOG, "log-rotate-keep", Int(0, 10_000), "5", "Old log files to keep when one is begun.", settled=True),

    _row(DURABILITY, "appendfsync", Enum(("everysec", "always", "no")), "always",
         "When the Raft log is forced to disk. always: before a write is acknowledged, one fsync for all that came in "
         "together; nothing acknowledged is ever lost. everysec: a power cut may lose the last second (a killed "
         "process loses nothing). no: a power cut loses whatever the system had not written. Redis's default is "
         "everysec."),

    _row(IMAGE, "flush-dirty-keys", Int(1, LONG_MAX), "500000",
         "Flush when so many keys have changed since the last flush."),
    _row(IMAGE, "flush-log-bytes", Memory(1), "64mb",
         "Flush when the log has grown by this much since the last flush. It bounds what a start has to replay,"
         " besides the keys of a move that is not over."),
    _row(IMAGE, "log-retain-entries", _COUNT, "10000",
         "Log entries to keep behind the image for followers that are a little late."),
    _row(IMAGE, "log-retain-bytes", _SIZE, "256mb",
         "Maximum size of those entries, for all shards of the node together. 0 keeps none."),
    _row(IMAGE, "scrub-rate", _SIZE, "4mb",
         "Bytes per second that the background scrub may read to find corrupt images and logs. 0 turns it off."),
    _row(IMAGE, "scrub-interval", _COUNT, "3600",
         "Seconds between the starts of two scrub passes. After a start or a corruption, the interval begins at 5"
         " seconds and doubles up to this value."),

    _row(ARCHIVE, "archive-log", ArchiveLocation(), "",
         "A directory or s3://BUCKET/PREFIX to which the logs of all shards go as they are committed, and a backup a "
         "day; none when empty. The node that leads the config group sees to it: set it on all nodes, to a place that "
         "all of them reach."),
    _row(ARCHIVE, "archive-keep", _COUNT, "0",
         "Remove all but so many backups there, and the log before them; 0 keeps all."),

    _row(RAFT, "node-id", Int(0, LONG_MAX), "0",
         "This node's number in its cluster, for its first start with initial-cluster; 0: what the directory says, or "
         "else the one that initial-cluster has at this node's port.",
         settled=True),
    _row(RAFT, "initial-cluster", _TEXT, "",
         "The nodes of a new cluster, each as ID=HOST:PORT, with commas between; the same list for each of them. It is "
         "founded when all of them have met. A node alone when empty. Addresses are taken from here at each start.",
         settled=True),
    _row(RAFT, "initial-shards", Int(1, MOST_SHARDS), "1",
         "Shards of a new cluster, with as many slots each; the same number for all nodes of initial-cluster. Says "
         "nothing to a directory that is of a node: a cluster gets more by redraft split.",
         settled=True),
    _row(RAFT, "auto-split", _SIZE, "0",
         "Have half of a shard's slots go to another one, which is made for that, when its keys take more than this; "
         "0: never. What counts is what the node says that leads the shard: set it on all."),
    _row(RAFT, "auto-split-load", Int(0, LONG_MAX), "0",
         "The same for a shard that executes more commands a second than this for a minute; 0: never. It is divided "
         "where half of the work is on either side, and not at all if most of it is one slot's."),
    _row(RAFT, "move-rest", Int(0, 1000), "60",
         "While a node is busy with clients, it moves the keys of slots a piece at a time: at most one piece (128 KB "
         "or 250 keys) in so many milliseconds. Less makes moves faster and clients slower; 0 is no rest at all."),
    _row(RAFT, "replicas", Int(1, 9), "3",
         "How many nodes of a new cluster with several shards hold each of them, or all where there are fewer; the "
         "same for all nodes of initial-cluster. (A cluster with one shard has it on every node.)",
         settled=True),
    _row(RAFT, "auto-rebalance", Switch(), "yes",
         "Whether replicas are moved so that all nodes hold as many, and are made anew where a node is gone. What "
         "counts is what the node says that leads the config group: set it on all."),
    _row(RAFT, "node-gone-after", Int(0, 1 << 31), "600",
         "After so many seconds without a word of a node its replicas are made anew on others; 0: never. So long nodes "
         "whose directories were put back to older copies wait for who may know more, where most of a shard's were."),
    _row(RAFT, "zone", _TEXT, "",
         "What this node shares with others that may fail together with it: a rack, a data centre. Replicas of a shard "
         "are in different zones where there are some.", settled=True),
    _row(RAFT, "bootstrap", Switch(), "no",
         "Start a new cluster on an empty directory. Give it once, at the first start of the first node.",
         settled=True),
    _row(RAFT, "require-bootstrap", Switch(), "no",
         "With a cluster-secret, refuse to start on an empty directory without bootstrap, initial-cluster, "
         "await-cluster or join, so that a member that lost its data cannot start a second cluster. Recommended.",
         settled=True),
    _row(RAFT, "processes", IntOrAuto(1, MAX_PROCESSES), "1",
         "Run so many nodes on this machine, of one cluster, since each uses one core; auto: one for each core that "
         "CPU affinity and cgroup quotas allow. "
         "Each has a directory below dir, and a port of its own behind that of all, from port + 1 on.",
         settled=True),
    _row(RAFT, "shared-port", Int(0, 65535), "0",
         "Another port for clients, at which other processes of this machine may listen as well: each connection goes "
         "to one of them. processes sees to it.", settled=True),
    _row(RAFT, "await-cluster", Switch(), "no",
         "Where the directory is empty: found nothing, and wait until redraft cluster create names this node.",
         settled=True),
    _row(RAFT, "join", _TEXT, "",
         "HOST:PORT of any node of a cluster that this one joins at its first start.", settled=True),
    _row(RAFT, "rejoin", _TEXT, "",
         "HOST:PORT of any node of the cluster. A node that was taken out of it joins anew at its next start, by this "
         "one, and its data is deleted. Without this it does not run.", settled=True),
    _row(RAFT, "announce-address", _TEXT, "",
         "HOST:PORT at which the other nodes reach this one; by default the first address of bind and the port "
         "(with tls-cluster the tls-port).",
         settled=True),
    _row(RAFT, "cluster-secret", Secret(), "",
         "What all nodes of a cluster know and nobody else does. It is never sent. Without one, requirepass takes its "
         "place; without either, whoever reaches a node's port can speak as another node. After CONFIG SET on one of "
         "them a link that breaks is made again only when the other has the same."),
    _row(RAFT, "heartbeat-interval", Int(1, 60_000), "50",
         "Milliseconds between two heartbeats of a leader. An idle one sends fewer."),
    _row(RAFT, "election-timeout", Int(10, 600_000), "500",
         "Milliseconds without a leader's word after which a follower stands for election (each adds a random part). "
         "It should be ten heartbeats or more, and the same on all nodes: the shortest of a majority bounds the time "
         "for which a leader may answer reads alone."),
    _row(RAFT, "node-stall-timeout", Int(1000, 3_600_000), "30000",
         "Milliseconds for which a node may be held up, by one long command or a slow disk, before others take it for "
         "dead. Its pulse, a process of its own, tells them meanwhile that it lives. A node that is gone is missed "
         "after the election timeout all the same."),
    _row(RAFT, "max-clock-drift", Int(0, 60_000), "100",
         "Milliseconds by which two nodes' clocks may drift apart within one election timeout. Lease reads rely on "
         "it, on the largest where nodes differ; where the machines cannot promise it, set it to the election timeout, "
         "and every read asks a majority."),
    _row(RAFT, "max-uncommitted-bytes", Memory(1 << 20), "64mb",
         "How much a node may have proposed and not yet committed. Its shards have equal shares; while one has used "
         "up its share, the sockets of the node's clients are left unread."),
    _row(RAFT, "read-consistency", Enum(("linearizable", "stale")), "linearizable",
         "linearizable: a read sees every write acknowledged before it began, on whatever node. stale: any replica "
         "answers at once from what it has; a connection sees its own writes all the same. READONLY allows it for one "
         "connection."),
    _row(RAFT, "redirect", Enum(("proxy", "moved")), "proxy",
         "What a node does with a key of another node's: proxy answers all the same, by way of that node where it "
         "must; moved answers -MOVED as Redis Cluster does, and the node presents itself as one of a Redis Cluster."),
    _row(RAFT, "cluster-require-full-coverage", _YES_NO, "yes",
         "Whether CLUSTER INFO says that the cluster has failed while any shard has no leader; with no it says so only "
         "when none has one. Commands for the other shards are executed either way, but some clients (ioredis) connect "
         "to no cluster that has failed."),
    _row(RAFT, "on-unknown-outcome", Enum(("error", "close")), "error",
         "What a client notices when the leader is lost before its command was answered: error answers -UNKNOWN, "
         "-UNBLOCKED or -CLUSTERDOWN, which say what may have happened; close closes the connection in place of that, "
         "as if a Redis were lost, for libraries that know no such errors."),
    _row(RAFT, "once-window", Int(1, 100_000_000), "3600",
         "Seconds for which REDRAFT ONCE remembers what a write was answered, so that it is not done again."),
    _row(RAFT, "once-limit", Int(1, LONG_MAX), "1000000",
         "So many writes REDRAFT ONCE remembers at most; more are refused until earlier ones are forgotten. One takes "
         "some 300 bytes of memory, and what it was answered."),

    _row(MEMORY, "maxmemory", _SIZE, "0", "Bytes that the keys may take; 0 is no limit."),
    _row(MEMORY, "maxmemory-policy",
         Enum(("volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl",
               "allkeys-lru", "allkeys-lfu", "allkeys-random", "noeviction")),
         "noeviction",
         "What goes when maxmemory is reached: nothing (writes are refused), or keys by recency (lru), frequency "
         "(lfu), chance or nearest expiry (ttl), among all keys or only those that expire (volatile). After an "
         "upgrade from a version that never evicted, it takes effect only once it is set with CONFIG SET."),
    _row(MEMORY, "memory-capacity", _SIZE, "0",
         "Memory that this process can use; the limits on large writes and replies follow from it. 0 detects it from "
         "the machine and the cgroup. Set it when the node shares these with other programs."),
    _row(MEMORY, "disk-reserve", _SIZE, "64mb",
         "What must be free on the disks of most nodes, but at most a tenth of each: else writes that need room are "
         "refused, for a node whose disk is full stops. 0: they never are."),
    _row(MEMORY, "maxmemory-samples", Int(1), "5",
         "Keys looked at to choose one to evict; more is closer to the rule and slower."),
    _row(MEMORY, "maxmemory-eviction-tenacity", Int(0, 100), "10",
         "How long a tick may evict beyond what has just been written: 10 is half a millisecond, 100 any time."),
    _row(MEMORY, "lua-memory-limit", Memory(1 << 20), "256mb",
         "Bytes that Lua may take for scripts and functions; a script that needs more ends with an error."),
    _row(MEMORY, "lfu-log-factor", Int(), "10", "How slowly the frequency counter of a key grows."),
    _row(MEMORY, "lfu-decay-time", Int(), "1",
         "Minutes after which the frequency counter of an unused key falls by one; 0 never."),

    _row(EXPIRY, "active-expire", _YES_NO, "yes",
         "Remove keys past their time although nobody reads them. When off they are hidden from reads, and stay until "
         "a command names an expired key of their database or, in database 0, until receipts of REDRAFT ONCE expire."),
    _row(EXPIRY, "hz", Int(0, clamp=(1, 500)), "10",
         "How often a second background work looks whether there is something to do."),

    _row(WATCHING, "slowlog-log-slower-than", Int(-1, LONG_MAX), "10000",
         "Microseconds of execution from which a command enters the slow log; 0 is every command, -1 none.",
         alias="commandlog-execution-slower-than"),
    _row(WATCHING, "slowlog-max-len", _COUNT, "128",
         "Entries that the slow log keeps.", alias="commandlog-slow-execution-max-len"),
    _row(WATCHING, "latency-monitor-threshold", _COUNT, "0",
         "Milliseconds from which LATENCY remembers an event; 0 remembers none."),
    _row(WATCHING, "latency-tracking", _YES_NO, "yes",
         "Whether `INFO latencystats` tells how long most calls of each command take."),
    _row(WATCHING, "latency-tracking-info-percentiles", Percentiles(), ("50", "99", "99.9"),
         "Of how many calls, in percent, it tells that."),
    _row(WATCHING, "cluster-slot-stats-enabled", _YES_NO, "no",
         "Whether CLUSTER SLOT-STATS also tells the CPU time and the bytes that each slot's commands take. It costs "
         "every command some microseconds."),
    _row(WATCHING, "notify-keyspace-events", EventClasses(), "",
         "Events to publish: K (by key) or E (by event), with g$lshzxetd (A is all of these), m and n; nothing when "
         "empty."),
    _row(WATCHING, "busy-reply-threshold", _COUNT, "5000",
         "Milliseconds after which a running script lets others be answered -BUSY.", alias="lua-time-limit"),

    _row(ENCODINGS, "hash-max-listpack-entries", _COUNT, "512", "Hash: fields.", alias="hash-max-ziplist-entries"),
    _row(ENCODINGS, "hash-max-listpack-value", _SIZE, "64",
         "Hash: longest field or value.", alias="hash-max-ziplist-value"),
    _row(ENCODINGS, "list-max-listpack-size", Int(-(2**31)), "-2",
         "List: elements of one node, or, when negative, its size: -1 is 4 kb, -2 8 kb, up to -5, 64 kb.",
         alias="list-max-ziplist-size"),
    _row(ENCODINGS, "set-max-intset-entries", _COUNT, "512", "Set of whole numbers: members."),
    _row(ENCODINGS, "stream-node-max-bytes", _SIZE, "4096",
         "Stream: bytes of one node, 0 for any size. XTRIM and XADD with ~ delete whole nodes."),
    _row(ENCODINGS, "stream-node-max-entries", _COUNT, "100", "Stream: entries of one node, 0 for any number."),
    _row(ENCODINGS, "zset-max-listpack-entries", _COUNT, "128",
         "Sorted set: members.", alias="zset-max-ziplist-entries"),
    _row(ENCODINGS, "zset-max-listpack-value", _SIZE, "64",
         "Sorted set: longest member.", alias="zset-max-ziplist-value"),
)  # fmt: skip


def _build() -> dict[str, Option]:
    table: dict[str, Option] = {}
    inert = (
        Option(name, kind, default, "", INERT_SECTION, alias, mutable, hidden, group.reason)
        for group in INERT
        for name, kind, default, alias, mutable, hidden in group.rows
    )
    for option in (*_LIVE, *inert):
        option.default_value  # noqa: B018 - raises OptionError where a default does not fit
        for name in filter(None, (option.name, option.alias)):
            assert name not in table, f"{name} is declared twice"
            table[name] = option
    return table


BY_NAME: dict[str, Option] = _build()
"""Each option under its name, and under its alias."""
OPTIONS: tuple[Option, ...] = tuple(dict.fromkeys(BY_NAME.values()))
"""Each option once, in the order of their declaration."""
FOR_CONFIG = {name: each for name, each in BY_NAME.items() if name not in ("loadmodule", "rename-command")}
"""The options that CONFIG knows, by name and alias. Files and the command line have more, as in Redis."""
