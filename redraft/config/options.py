"""The option table: name, type, default and help text.

`Settings` attributes, CONFIG GET and SET, `redraft server --help` and `conf/redraft.conf` (via `tools/conf`) all derive
from it. Names, aliases, bounds and defaults match Redis 7.0 unless the help says otherwise. `--help` prints only the
first sentence of each text.

Invariants, checked at import: names and aliases are unique, and each default is valid for its type.

Ignored Redis options and rejected security settings are in ignored_options.py; access_rules.py handles `user` lines.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from redraft.config.archive_location import ArchiveLocation
from redraft.config.ignored_options import IGNORED_OPTIONS
from redraft.config.list_types import EventClasses, OutputLimitsType, Percentiles, Renames, Words
from redraft.config.scalar_types import (
    LONG_MAX,
    UINT_MAX,
    Bool,
    BoolFlag,
    Directory,
    Enum,
    Int,
    IntOrAuto,
    LogFormat,
    Memory,
    MemoryOrAuto,
    Octal,
    OptionalEnum,
    OptionType,
    Secret,
    SlotStatsSwitch,
    Text,
    VersionOrAuto,
)
from redraft.ids import MAX_DATABASES, MAX_SHARDS


@dataclass(frozen=True, slots=True)
class Option:
    """The declaration of an option.

    * `default` uses configuration file syntax.
    * `mutable`: CONFIG SET accepts the option.
    * `hidden`: CONFIG GET reports it only for its exact name, not for a pattern.
    * `ignored_reason`: why the option has no effect, or empty if it has one.
    * `reloads_file`: the value names a file, which is reloaded even if CONFIG SET repeats the current value.
    * `is_fixed`: CONFIG SET accepts only the current value. For fixed options that are mutable in Redis or absent
      there.
    """

    name: str
    kind: OptionType
    default: tuple[str, ...]
    help: str
    section: str
    alias: str = ""
    mutable: bool = True
    hidden: bool = False
    ignored_reason: str = ""
    reloads_file: bool = False
    is_fixed: bool = False

    @property
    def attribute(self) -> str:
        """The attribute of `Settings` that holds the value."""
        return self.name.replace("-", "_")

    @property
    def default_value(self) -> Any:
        """The parsed default value."""
        return self.kind.parse(self.default)


MAX_PROCESSES = 64

NETWORK = "Network"
CLIENTS = "Clients and security"
TLS = "TLS"
HTTP = "HTTP"
GENERAL = "General"
LOG = "Logging"
DURABILITY = "Durability"
IMAGE = "Storage"
ARCHIVE = "Archive"
REPLICATION = "Replicas and standbys"
RAFT = "Raft and reads"
MEMORY = "Memory and eviction"
EXPIRY = "Expiry and background work"
MONITORING = "Slow log, latency, events"
ENCODINGS = "Compact encoding thresholds"
IGNORED_SECTION = "Ignored Redis options"

SECTIONS = {
    NETWORK: "Listening addresses and connection settings.",
    CLIENTS: "Authentication, permissions and per-client limits.",
    TLS: (
        "Encryption for client and peer connections, with the same option names as Redis. Files are in PEM format. "
        "CONFIG SET of any file option reloads all files, or changes nothing on failure: after renewing a "
        "certificate, set tls-cert-file to its current value. As in Redis, certificate chains are verified but host "
        "names are not."
    ),
    HTTP: (
        "An optional port for health checks, metrics, the web UI and a key-value API. It uses the same bind "
        "addresses and password as the Redis port."
    ),
    GENERAL: "The data directory and databases.",
    LOG: "The server log is written by a background thread, so clients never wait for it.",
    DURABILITY: "When writes reach the disk.",
    IMAGE: (
        "Changed keys are flushed in the background to each shard's image (its on-disk state). The Raft log up to "
        "that point can then be compacted."
    ),
    ARCHIVE: "Continuous backup, for point-in-time recovery to any second (redraft restore --at).",
    REPLICATION: "Live copies in Redis or in another cluster (redraft standby).",
    RAFT: "Cluster membership, sharding, Raft timing and read consistency.",
    MEMORY: "Memory and disk limits, and the eviction policy.",
    EXPIRY: "Removal of expired keys and other periodic tasks.",
    MONITORING: "Diagnostics and keyspace notifications.",
    ENCODINGS: "Up to these sizes OBJECT ENCODING reports the compact encoding, for compatibility with Redis.",
    IGNORED_SECTION: (
        "These options are accepted and reported by CONFIG GET so that Redis tools and configuration files work, "
        "but they have no effect. Non-default values are logged at startup."
    ),
}


def _row(section: str, name: str, kind: OptionType, default: str | Sequence[str], text: str, **more: Any) -> Option:
    return Option(name, kind, (default,) if isinstance(default, str) else tuple(default), text, section, **more)


_YES_NO = Bool()
_SIZE = Memory()
_COUNT = Int(0, LONG_MAX)
_TEXT = Text()

_EFFECTIVE = (
    _row(NETWORK, "bind", Words(16, "Too many bind addresses specified."), ("127.0.0.1", "-::1"),
         "Addresses to listen on. A leading - marks an address as optional; * means all IPv4 addresses and ::* all "
         "IPv6 addresses. Unlike Redis, redraft listens only on loopback by default. An empty value also means "
         "loopback (in Redis 7 it disables TCP; for that, set unixsocket and port 0)."),
    _row(NETWORK, "port", Int(0, 65535), "6379",
         "TCP port. 0 picks a free port and logs it at startup; if tls-port or unixsocket is set, 0 disables this "
         "port, as in Redis. Peers are notified of a change, but nodes that list this one in initial-cluster use the "
         "address given there."),
    _row(NETWORK, "tcp-backlog", Int(), "511",
         "Length of the TCP accept queue (capped by net.core.somaxconn).",
         mutable=False),
    _row(NETWORK, "unixsocket", _TEXT, "",
         "Path of a Unix socket; empty disables it. With port 0 and no tls-port, clients can connect only there, which "
         "suits a single node or a gateway.", mutable=False),
    _row(NETWORK, "unixsocketgroup", _TEXT, "",
         "Group that owns the Unix socket; empty uses the process's group.", is_fixed=True),
    _row(NETWORK, "unixsocketperm", Octal(), "0",
         "File mode of the Unix socket, in octal; 0 uses the umask.", mutable=False),
    _row(NETWORK, "protected-mode", _YES_NO, "yes",
         "Accept only local clients while no password is set, regardless of bind."),
    _row(NETWORK, "tcp-keepalive", Int(), "300",
         "Idle seconds before TCP keepalive probes are sent; 0 disables them. Values above 32767 act as 32767."),
    _row(NETWORK, "timeout", Int(), "0",
         "Disconnect clients after this many idle seconds; 0 disables the timeout. Waiting for a reply or reading a "
         "long one is not idle time. Links between nodes are exempt."),

    _row(CLIENTS, "requirepass", Secret(), "",
         "Password of the default user; empty disables authentication. Without cluster-secret it also authenticates "
         "peers and must be the same on all nodes: after CONFIG SET, peers cannot reconnect until they have the new "
         "value too."),
    _row(CLIENTS, "aclfile", _TEXT, "",
         "File of ACL users, for ACL LOAD and ACL SAVE. At startup, new users in this file and in user lines are added "
         "to the cluster, and so are the changes since this node last read them.",
         mutable=False),
    _row(CLIENTS, "acl-recovery-password", Secret(), "",
         "Password of an extra user named recovery, with all rights on this node only. It lets a locked-out operator "
         "repair the users.",
         is_fixed=True),
    _row(CLIENTS, "acl-pubsub-default", Enum(("allchannels", "resetchannels")), "resetchannels",
         "Whether ACL rules grant all channels without &* (allchannels) or none (resetchannels)."),
    _row(CLIENTS, "maxclients", Int(1, UINT_MAX), "10000",
         "Maximum number of client connections. Further clients get an error and are disconnected; peers do not "
         "count. The value is lowered at startup to fit the file descriptor limit (ulimit -n)."),
    _row(CLIENTS, "proto-max-bulk-len", Memory(1 << 20), "512mb",
         "Maximum size of a key, value or other argument."),
    _row(CLIENTS, "tracking-table-max-keys", _COUNT, "1000000",
         "Maximum number of keys that a node tracks for client-side caching; 0 for no limit. Beyond it, the least "
         "recently read keys are invalidated."),
    _row(CLIENTS, "client-query-buffer-limit", Memory(1 << 20), "1gb",
         "Disconnect a client whose unprocessed input, including its MULTI queue, exceeds this size."),
    _row(CLIENTS, "client-output-buffer-limit", OutputLimitsType(),
         ("normal", "0", "0", "0", "replica", "256mb", "64mb", "60", "pubsub", "32mb", "8mb", "60"),
         "Disconnect clients that read replies too slowly. Arguments: class, hard limit, soft limit, and seconds "
         "allowed above the soft limit; 0 means no limit. Classes: normal, pubsub, and replica for Redis replicas."),
    _row(CLIENTS, "enable-debug-command", OptionalEnum(("no", "yes", "local"), "yes"), "",
         "Which clients may call DEBUG: all (yes), those on this machine (local), or none (no, recommended in "
         "production). Unset is like yes, except that DEBUG SET-DISABLE-DENY-SCRIPTS is refused.",
         mutable=False),
    _row(CLIENTS, "rename-command", Renames(), "",
         "Rename a command for clients of this node, or disable it with \"\". Use one line per command, and the "
         "same lines on all nodes.",
         mutable=False),

    _row(TLS, "tls-port", Int(0, 65535), "0",
         "TCP port for TLS; 0 disables it. Set port 0 to accept only TLS."),
    _row(TLS, "tls-cert-file", _TEXT, "",
         "This node's certificate, followed by any intermediate certificates.", reloads_file=True),
    _row(TLS, "tls-key-file", _TEXT, "", "Private key for tls-cert-file.", reloads_file=True),
    _row(TLS, "tls-key-file-pass", Secret(), "", "Passphrase for tls-key-file, if it is encrypted."),
    _row(TLS, "tls-client-cert-file", _TEXT, "",
         "Certificate for outgoing peer connections; empty uses tls-cert-file.",
         reloads_file=True),
    _row(TLS, "tls-client-key-file", _TEXT, "", "Private key for tls-client-cert-file.", reloads_file=True),
    _row(TLS, "tls-client-key-file-pass", Secret(), "", "Passphrase for tls-client-key-file."),
    _row(TLS, "tls-ca-cert-file", _TEXT, "",
         "CA certificates used to verify clients and peers.", reloads_file=True),
    _row(TLS, "tls-ca-cert-dir", _TEXT, "",
         "Directory of CA certificates, prepared with openssl rehash.", reloads_file=True),
    _row(TLS, "tls-auth-clients", Enum(("no", "yes", "optional")), "yes",
         "Require a client certificate from a trusted CA: yes, no, or optional (verified if presented)."),
    _row(TLS, "tls-cluster", _YES_NO, "no",
         "Require TLS for peer connections, snapshots and joins. Set it on all nodes or none. Node addresses "
         "(announce-address, initial-cluster, join, MOVED, CLUSTER SLOTS) then refer to tls-port. The "
         "cluster-secret is still checked.", is_fixed=True),
    _row(TLS, "tls-protocols", _TEXT, "",
         "Allowed TLS versions. A quoted, space-separated subset of TLSv1 TLSv1.1 TLSv1.2 TLSv1.3; empty allows the "
         "last two."),
    _row(TLS, "tls-ciphers", _TEXT, "",
         "Ciphers for TLS 1.2 and older, in openssl-ciphers(1) format; empty uses OpenSSL's default."),
    _row(TLS, "tls-prefer-server-ciphers", _YES_NO, "no", "Prefer the server's cipher order to the client's."),
    _row(TLS, "tls-dh-params-file", _TEXT, "", "Diffie-Hellman parameters for TLS 1.2 and older.", reloads_file=True),

    _row(HTTP, "http-port", Int(-1, 65535), "-1",
         "TCP port for HTTP; -1 disables it, and 0 picks a free port and logs it. Multiple processes use "
         "consecutive ports starting here.", is_fixed=True),
    _row(HTTP, "http-tls", _YES_NO, "no",
         "Serve HTTPS on http-port. The certificates of the TLS section and tls-auth-clients apply.",
         is_fixed=True),

    _row(GENERAL, "recommended", BoolFlag(), "no",
         "Use the recommended defaults for a new deployment. They are advertise-cluster no, on-unknown-outcome close, "
         "enable-debug-command no, require-bootstrap yes and auto-spread 128mb, and replicas applies to a single "
         "shard too. The cluster remembers this option.", is_fixed=True),
    _row(GENERAL, "dir", Directory(), "./redraft-data",
         "Data directory. It is created if missing, and only one process can use it at a time.", mutable=False),
    _row(GENERAL, "databases", Int(1, clamp=(1, MAX_DATABASES)), "16",
         f"Number of databases. A value above {MAX_DATABASES} counts as that.", mutable=False),
    _row(GENERAL, "redis-version", VersionOrAuto(), "auto",
         "The Redis version reported to clients and scripts. auto: the highest whose core commands all work, or "
         "7.0.15 until all nodes are upgraded. A lower version disables no commands."),
    _row(GENERAL, "keep-reply-formats", _YES_NO, "yes",
         "Whether a cluster that an earlier release created keeps that release's replies. no: reply like a new "
         "cluster, with the doubles, fields and errors of Redis 8.", is_fixed=True),
    _row(GENERAL, "scan-order", Enum(("slot", "key")), "slot",
         "The order of SCAN across calls. slot: a cursor is valid at every node and after a restart. key: ascending "
         "keys, but only the node that issued a cursor knows it, and an unknown cursor restarts the scan. A cluster "
         "that has or had several shards always scans by slot."),

    _row(LOG, "loglevel", Enum(("debug", "verbose", "notice", "warning", "nothing")), "notice",
         "Log verbosity, from most to least detailed: debug, verbose, notice, warning, nothing."),
    _row(LOG, "logfile", _TEXT, "", "Log file; empty logs to standard output.", mutable=False),
    _row(LOG, "log-format", LogFormat(("human", "json")), "human",
         "Log format: human (Redis-style lines) or json (one object per line).", is_fixed=True),
    _row(LOG, "hide-user-data-from-log", _YES_NO, "no",
         "Log unexpected exceptions without their messages, which may quote a key or value."),
    _row(LOG, "log-rotate-size", _SIZE, "0",
         "Rotate the log file at this size; 0 disables rotation by size.", is_fixed=True),
    _row(LOG, "log-rotate-interval", Int(), "0",
         "Rotate the log file after this many seconds; 0 disables rotation by time.", is_fixed=True),
    _row(LOG, "log-rotate-keep", Int(0, 10_000), "5",
         "Number of rotated log files to keep; 0 keeps all.", is_fixed=True),

    _row(DURABILITY, "appendfsync", Enum(("everysec", "always", "no")), "always",
         "When to fsync the Raft log. always: before acknowledging a write, with one fsync per batch; no "
         "acknowledged write is lost. everysec: a power failure can lose the last second of writes (a process crash "
         "loses nothing). no: a power failure loses whatever the kernel has not written. Redis defaults to everysec."),

    _row(IMAGE, "flush-dirty-keys", Int(1, LONG_MAX), "500000",
         "Flush when this many keys have changed since the last flush."),
    _row(IMAGE, "flush-log-bytes", Memory(1), "64mb",
         "Flush when the Raft log has grown by this size since the last flush. This bounds log replay at startup, "
         "except for the keys of an unfinished slot migration."),
    _row(IMAGE, "log-retain-entries", _COUNT, "10000",
         "Number of flushed log entries to retain so that lagging followers can catch up."),
    _row(IMAGE, "log-retain-bytes", _SIZE, "256mb",
         "Maximum size of retained log entries, across all shards of the node, capped at 1/8 of the free disk "
         "space. 0 retains none. With flush-log-bytes, it also bounds the writes kept for a standby or Redis replica."),
    _row(IMAGE, "scrub-rate", _SIZE, "4mb",
         "Bytes per second that the background scrub may read to find corrupt images and logs. 0 turns it off."),
    _row(IMAGE, "scrub-interval", _COUNT, "3600",
         "Seconds between the starts of two scrub passes. After a start or a corruption, the interval begins at 5"
         " seconds and doubles up to this value."),

    _row(ARCHIVE, "archive-log", ArchiveLocation(), "",
         "Directory or s3://BUCKET/PREFIX for continuous backup; empty disables it. It receives the committed log "
         "of every shard and a daily full backup. The metadata leader runs the archiver, so set this on all nodes, "
         "to a location that all can reach. Give a re-created cluster a new location. It must be valid UTF-8."),
    _row(ARCHIVE, "archive-keep", _COUNT, "0",
         "Number of archived backups to keep; 0 keeps all. Older backups and their logs are deleted."),

    _row(REPLICATION, "masteruser", _TEXT, "",
         "The user as which a standby logs in to its source; empty means the default user. Set it on all nodes of "
         "both clusters, since a switchover reverses the direction.", alias="primaryuser"),
    _row(REPLICATION, "masterauth", Secret(), "", "The password of masteruser; empty means that none is sent.",
         alias="primaryauth"),
    _row(RAFT, "node-id", Int(0, LONG_MAX), "0",
         "This node's ID, for its first start with initial-cluster. 0 uses the ID in the data directory, or else "
         "the initial-cluster entry with this node's port.",
         is_fixed=True),
    _row(RAFT, "initial-cluster", _TEXT, "",
         "Members of a new cluster, as a comma-separated list of ID=HOST:PORT. Use the same list on every member; "
         "the cluster bootstraps once all have connected. The usual way is bootstrap and join instead. The addresses "
         "are read again at every start.",
         is_fixed=True),
    _row(RAFT, "initial-shards", Int(1, MAX_SHARDS), "1",
         "Number of shards in a new cluster. Slots are divided evenly. Use the same value on all initial members. "
         "Ignored once the data directory is initialized; use redraft split to add shards.",
         is_fixed=True),
    _row(RAFT, "auto-spread", _SIZE, "0",
         "Split shards above this size where that spreads data or load over more nodes; 0 disables it. A smaller "
         "database stays in one shard, and so does one that every node holds, unless it saturates its leader."),
    _row(RAFT, "auto-split", _SIZE, "0",
         "Split a shard when its keys exceed this size; 0 disables it. Half of the slots migrate to a new shard. "
         "The shard leader's value applies. Most clusters need only auto-spread."),
    _row(RAFT, "auto-split-load", Int(0, LONG_MAX), "0",
         "Split a shard that exceeds this many commands per second for 600 heartbeat intervals (30 seconds by "
         "default); 0 disables it. The split divides the load in half, and is skipped if one slot causes most of it."),
    _row(RAFT, "move-rest", Int(0, 1000), "60",
         "Milliseconds between slot migration chunks while the node is busy with clients. A chunk is 128 KB or 250 "
         "keys. Lower values speed up migration at the expense of clients; 0 disables throttling."),
    _row(RAFT, "move-adaptive", BoolFlag(), "yes",
         "Shorten move-rest, down to a fifteenth, while the node has idle time and chunks commit quickly. "
         "Lengthen it up to four times while the node is saturated or commits slow down."),
    _row(RAFT, "replicas", IntOrAuto(1, 9, word="all"), "3",
         "Replicas per shard in a new cluster that has recommended or several shards. Any other new cluster ignores "
         "this option and starts with all, which keeps a replica on every node. Three replicas survive one failure "
         "and five survive two, given as many nodes. Use the same value on all initial members. Later, redraft "
         "config set replicas or CONFIG SET changes it for the whole cluster, permanently.",
         is_fixed=True),
    _row(RAFT, "auto-rebalance", BoolFlag(), "yes",
         "Automatically balance replicas across nodes and replace those of failed nodes. The metadata leader's "
         "value applies."),
    _row(RAFT, "node-gone-after", Int(0, 1 << 31), "600",
         "Seconds before the replicas of an unreachable node are rebuilt on other nodes; 0 means never. If a "
         "majority of a shard's data directories were rolled back, this is also how long those nodes wait for a "
         "replica that may have newer data."),
    _row(RAFT, "zone", _TEXT, "",
         "This node's failure domain, such as a rack or data center. A shard's replicas are placed in different "
         "zones where possible.", is_fixed=True),
    _row(RAFT, "bootstrap", BoolFlag(), "no",
         "Start a new cluster on an empty directory. Give it once, at the first start of the first node.",
         is_fixed=True),
    _row(RAFT, "require-bootstrap", BoolFlag(), "no",
         "With a cluster-secret, refuse to start on an empty directory without bootstrap, initial-cluster, "
         "await-cluster or join, so that a member that lost its data cannot start a second cluster. Recommended.",
         is_fixed=True),
    _row(RAFT, "processes", IntOrAuto(1, MAX_PROCESSES), "1",
         "Number of nodes to run on this machine as one cluster, each using one core. auto starts one per core "
         "allowed by CPU affinity and cgroup quotas. The nodes share port; each also has a subdirectory of dir and "
         "its own port, starting at port + 1.",
         is_fixed=True),
    _row(RAFT, "shared-port", Int(0, 65535), "0",
         "Additional client port shared with other local processes. Each connection goes to one of them. The "
         "processes option sets this automatically.", is_fixed=True),
    _row(RAFT, "shared-port-nodes", Words(MAX_PROCESSES), "",
         "Announced addresses of the nodes that listen on shared-port. Its clients see these nodes as one server. "
         "The processes option sets this automatically.", is_fixed=True),
    _row(RAFT, "await-cluster", BoolFlag(), "no",
         "With an empty data directory, wait for redraft cluster create instead of bootstrapping a cluster.",
         is_fixed=True),
    _row(RAFT, "join", _TEXT, "",
         "HOST:PORT of any member of the cluster to join at first start.", is_fixed=True),
    _row(RAFT, "rejoin", _TEXT, "",
         "HOST:PORT of a member through which to rejoin after removal from the cluster. The removed node deletes "
         "its data and joins again at its next start. Without this option it refuses to run.", is_fixed=True),
    _row(RAFT, "gateway", _TEXT, "",
         "Run as a gateway of the cluster that has members at these comma-separated HOST:PORT addresses. A gateway "
         "serves clients, holds no data and no vote, and needs no data directory. With the addresses of a standby "
         "too, it uses whichever of the two clusters is the primary.", is_fixed=True),
    _row(RAFT, "gateway-other-secret", Secret(), "",
         "At a gateway that knows a source and its standby, the other cluster's cluster-secret if they differ. The "
         "two options exchange their values when the gateway uses that cluster."),
    _row(RAFT, "announce-address", _TEXT, "",
         "HOST:PORT that peers use to reach this node. Defaults to the first bind address and port (tls-port with "
         "tls-cluster).",
         is_fixed=True),
    _row(RAFT, "cluster-secret", Secret(), "",
         "Shared secret that authenticates peers. It is never transmitted. If empty, requirepass is used; with "
         "neither, anyone who can reach the port can impersonate a node. After CONFIG SET, peers cannot reconnect "
         "until they have the new value too; cluster-secret-accepted avoids that."),
    _row(RAFT, "cluster-secret-accepted", Secret(), "",
         "A second secret that peers may prove, for a rotation without an outage: set it to the new secret "
         "everywhere, then swap the two options, then clear it. Clearing it disconnects those that still use it."),
    _row(RAFT, "heartbeat-interval", Int(1, 60_000), "50",
         "Milliseconds between leader heartbeats. An idle leader sends fewer."),
    _row(RAFT, "election-timeout", Int(10, 600_000), "500",
         "Milliseconds without leader contact before a follower starts an election, plus random jitter. Use at "
         "least ten heartbeat intervals, and the same value on all nodes: the shortest timeout in a majority bounds "
         "the leader's read lease. A command waits for a leader for five times as long, and for at least 5 seconds."),
    _row(RAFT, "node-stall-timeout", Int(1000, 3_600_000), "30000",
         "Milliseconds a node may stall on a long command or slow disk before peers consider it failed. A separate "
         "process sends keepalives during the stall. A crashed node is still detected after election-timeout. No "
         "single wait of a non-blocking request exceeds this by more than 20 seconds, or by 20 election timeouts if "
         "that is longer."),
    _row(RAFT, "peer-relay", _YES_NO, "yes",
         "Reach a peer through a third member while the direct link is broken, and relay such links for others.",
         is_fixed=True),
    _row(RAFT, "max-clock-drift", Int(0, 60_000), "100",
         "Maximum clock drift between two nodes during one election timeout, in milliseconds. Lease reads depend on "
         "this bound, and use the largest value if nodes differ. If you cannot guarantee a bound, set it to "
         "election-timeout so that every read is confirmed by a quorum."),
    _row(RAFT, "max-uncommitted-bytes", Memory(1 << 20), "64mb",
         "Maximum size of a node's uncommitted proposals. It is divided equally among the shards; while any shard "
         "is at its limit, the node stops reading from clients."),
    _row(RAFT, "min-replicas-to-write", Int(), "0",
         "Refuse writes with NOREPLICAS while a shard has fewer good followers than this. The value at the shard's "
         "leader applies; 0 disables the check. A write needs a majority of replicas in any case.",
         alias="min-slaves-to-write"),
    _row(RAFT, "min-replicas-max-lag", Int(), "10",
         "Seconds a follower may be silent or make no progress and still count for min-replicas-to-write. 0 disables "
         "that check.", alias="min-slaves-max-lag"),
    _row(RAFT, "repl-format", Enum(("auto", "redis-7.0", "redis-7.2", "redis-7.4", "redis-8.6", "redis-8.8")), "auto",
         "Format for Redis replicas and tools that use PSYNC; all of them must support it. auto: redis-7.4 for Redis "
         "8, redis-7.0 for older releases, and for tools the oldest that holds the data. Valkey states its version."),
    _row(RAFT, "repl-json", Bool(), "no",
         "Whether all Redis and Valkey replicas have a JSON module. Otherwise they are refused while the data has "
         "JSON documents."),
    _row(RAFT, "repl-modules", Bool(), "no",
         "Whether all Redis replicas have the other modules of Redis 8. Otherwise they are refused while the data has "
         "values of these modules' types, such as Bloom filters."),
    _row(RAFT, "repl-timeout", Int(1), "60",
         "Seconds after which the link to a Redis replica is closed if the replica is silent, or if this node cannot "
         "reach the leaders of all shards."),
    _row(RAFT, "read-consistency", Enum(("linearizable", "stale")), "linearizable",
         "Consistency level of reads. linearizable: a read on any node sees every write acknowledged before it "
         "began. stale: any replica answers immediately from local data, though a connection still sees its own "
         "writes. READONLY enables stale reads for one connection."),
    _row(RAFT, "pipeline-order", Enum(("strict", "relaxed")), "strict",
         "The order in which a connection's pipelined commands take effect. strict: as sent, like Redis. relaxed: as "
         "sent within each shard only, which makes bulk loads faster. Each command and transaction stays atomic."),
    _row(RAFT, "redirect", Enum(("proxy", "moved")), "proxy",
         "How to handle keys served by another node. proxy: forward the command when necessary. moved: reply -MOVED "
         "and present the node as a member of a Redis Cluster."),
    _row(RAFT, "advertise-cluster", _YES_NO, "yes",
         "Let clients detect a Redis Cluster. With no, INFO reports cluster_enabled:0 and CLUSTER commands fail as in "
         "a standalone Redis, so libraries do not switch to cluster mode. Use no unless you have cluster clients; "
         "redirect moved needs yes."),
    _row(RAFT, "sentinel-master-name", _TEXT, "mymaster",
         "The master name that Redis Sentinel clients ask for. Use the same name on all nodes; empty disables "
         "Sentinel discovery."),
    _row(RAFT, "sentinel-port", Int(0, 65535), "0",
         "TCP port that answers like a Redis Sentinel; 0 disables it. With it, nodes other than the advertised master "
         "report the role of a replica. Multiple processes share this port.", is_fixed=True),
    _row(RAFT, "sentinel-password", Secret(), "",
         "Password for sentinel-port; empty disables authentication there. Neither requirepass nor ACL users apply "
         "to that port."),
    _row(RAFT, "sentinel-standby-master", Enum(("auto", "primary", "own")), "auto",
         "The master that Sentinel clients get while this cluster is a standby. With auto, it is the source's if the "
         "standby reaches it and the clusters have the same master name and default password, and otherwise this "
         "cluster's. With primary, it is the source's or none. With own, it is always this cluster's."),
    _row(RAFT, "sentinel-tls", _YES_NO, "yes",
         "Use TLS on sentinel-port, and advertise TLS ports there, if tls-port is set.", is_fixed=True),
    _row(RAFT, "cluster-require-full-coverage", _YES_NO, "yes",
         "Report the cluster as failed in CLUSTER INFO if any shard lacks a leader. With no, it is reported as "
         "failed only if all do. The other shards serve commands either way, but some clients (ioredis) refuse to "
         "connect to a failed cluster."),
    _row(RAFT, "on-unknown-outcome", Enum(("error", "close")), "error",
         "What to do when a command finds no leader in time, or its outcome stays unknown. An ordinary failover is "
         "only a pause. error: reply -UNKNOWN, -UNBLOCKED or -CLUSTERDOWN, which describe the possible outcomes. "
         "close: close the connection, as a Redis failure would, for libraries that do not handle these errors."),
    _row(RAFT, "once-window", Int(1, 100_000_000), "3600",
         "Seconds for which REDRAFT ONCE keeps a write's reply to deduplicate retries."),
    _row(RAFT, "once-limit", Int(1, LONG_MAX), "1000000",
         "Maximum number of REDRAFT ONCE idempotency records. New ones are refused until older ones expire. Each "
         "uses about 300 bytes of memory plus its reply."),

    _row(MEMORY, "value-cache-size", MemoryOrAuto(1), "auto",
         "Memory for values on this node. Beyond it, the least recently used values stay on disk and are read on "
         "demand; no key is lost. auto is a third of memory-capacity. Keys leave memory only when it is short."),
    _row(MEMORY, "paged-value-size", Memory(1), "1mb",
         "A value that takes more memory than this is stored in pages, which are read and flushed separately."),
    _row(MEMORY, "page-size", Memory(64, 1 << 20), "8kb",
         "Size of the new pages of large values. Smaller pages make a small change cheaper, and a scan dearer."),
    _row(MEMORY, "maxmemory", _SIZE, "0", "Size limit for keys and values, in memory or not; 0 means no limit."),
    _row(MEMORY, "maxmemory-policy",
         Enum(("volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl",
               "allkeys-lru", "allkeys-lfu", "allkeys-random", "noeviction")),
         "noeviction",
         "Eviction policy at maxmemory. noeviction refuses writes. The others evict by recency (lru), frequency "
         "(lfu), nearest expiry (ttl) or at random, among all keys (allkeys) or keys with a TTL (volatile). After "
         "an upgrade from a version that never evicted, the policy takes effect only once it is set with CONFIG SET."),
    _row(MEMORY, "memory-capacity", _SIZE, "0",
         "Memory that this process can use beyond 64 MB for its runtime; the limits on large writes and replies "
         "follow from it. 0 detects it from the machine and the cgroup. Set it when the node shares these with other "
         "programs."),
    _row(MEMORY, "disk-reserve", _SIZE, "64mb",
         "Free disk space required on a majority of nodes, capped at 10% of each disk. Below it, writes that add "
         "data are refused, because a node stops when its disk is full. 0 disables the check."),
    _row(MEMORY, "maxmemory-samples", Int(1), "5",
         "Keys sampled per eviction; higher values are more accurate but slower."),
    _row(MEMORY, "maxmemory-eviction-tenacity", Int(0, 100), "10",
         "Time per tick for evicting more than was just written: 10 is 0.5 ms, 100 is unlimited."),
    _row(MEMORY, "lua-memory-limit", Memory(1 << 20), "256mb",
         "Lua memory limit for scripts and functions; a script that exceeds it fails with an error."),
    _row(MEMORY, "lfu-log-factor", Int(), "10",
        "Logarithmic factor of the LFU counter; higher values make it grow more slowly."),
    _row(MEMORY, "lfu-decay-time", Int(), "1",
         "Idle minutes after which a key's LFU counter is decremented; 0 disables decay."),
    _row(MEMORY, "track-idle-time", Enum(("auto", "yes", "no")), "auto",
         "Record key access times for OBJECT IDLETIME under the noeviction policy. With auto, a node that has never "
         "been asked for one stops recording above 50,000 accesses per second, and counts all keys as accessed."),

    _row(EXPIRY, "active-expire", _YES_NO, "yes",
         "Delete expired keys in the background. If disabled, they are hidden from reads but remain until a command "
         "accesses an expired key in their database or, in database 0, until REDRAFT ONCE records expire."),
    _row(EXPIRY, "hz", Int(0, clamp=(1, 500)), "10",
         "Frequency of background tasks, per second."),

    _row(MONITORING, "slowlog-log-slower-than", Int(-1, LONG_MAX), "10000",
         "Slow log threshold in microseconds of execution time; 0 logs every command, -1 none.",
         alias="commandlog-execution-slower-than"),
    _row(MONITORING, "slowlog-max-len", _COUNT, "128",
         "Maximum number of slow log entries.", alias="commandlog-slow-execution-max-len"),
    _row(MONITORING, "acllog-max-len", _COUNT, "128", "Maximum number of ACL LOG entries."),
    _row(MONITORING, "latency-monitor-threshold", _COUNT, "0",
         "Minimum duration of an event recorded by LATENCY, in milliseconds; 0 disables the monitor."),
    _row(MONITORING, "latency-tracking", _YES_NO, "yes",
         "Report per-command latency percentiles in INFO latencystats."),
    _row(MONITORING, "latency-tracking-info-percentiles", Percentiles(), ("50", "99", "99.9"),
         "Percentiles reported by INFO latencystats."),
    _row(MONITORING, "cluster-slot-stats-enabled", SlotStatsSwitch(), "no",
         "Report CPU time and network bytes per slot in CLUSTER SLOT-STATS. This adds a few microseconds to every "
         "command."),
    _row(MONITORING, "notify-keyspace-events", EventClasses(), "",
         "Keyspace notifications to publish; empty disables them. Combine K (keyspace) or E (keyevent) with the "
         "classes g$lshzxetd (A means all of these), m, n, o and c."),
    _row(MONITORING, "busy-reply-threshold", _COUNT, "5000",
         "Milliseconds a script may run before other clients receive -BUSY.", alias="lua-time-limit"),

    _row(ENCODINGS, "hash-max-listpack-entries", _COUNT, "512",
         "Maximum fields in a listpack hash.", alias="hash-max-ziplist-entries"),
    _row(ENCODINGS, "hash-max-listpack-value", _SIZE, "64",
         "Maximum field or value size in a listpack hash.", alias="hash-max-ziplist-value"),
    _row(ENCODINGS, "list-max-listpack-size", Int(-(2**31)), "-2",
         "Maximum elements per list node. A negative value sets a size instead: -1 is 4 KB, -2 is 8 KB, up to -5 "
         "for 64 KB.",
         alias="list-max-ziplist-size"),
    _row(ENCODINGS, "set-max-intset-entries", _COUNT, "512", "Maximum members in an intset."),
    _row(ENCODINGS, "stream-idmp-duration", Int(1, 86_400), "100",
         "Seconds for which a new stream remembers the idempotent IDs of XADD. XCFGSET changes it for one stream."),
    _row(ENCODINGS, "stream-idmp-maxsize", Int(1, 10_000), "100",
         "Number of idempotent IDs that a new stream remembers per producer. XCFGSET changes it for one stream."),
    _row(ENCODINGS, "stream-node-max-bytes", _SIZE, "4096",
         "Maximum size of a stream node; 0 means no limit. XTRIM and XADD with ~ delete whole nodes."),
    _row(ENCODINGS, "stream-node-max-entries", _COUNT, "100", "Maximum entries per stream node; 0 means no limit."),
    _row(ENCODINGS, "zset-max-listpack-entries", _COUNT, "128",
         "Maximum members in a listpack sorted set.", alias="zset-max-ziplist-entries"),
    _row(ENCODINGS, "zset-max-listpack-value", _SIZE, "64",
         "Maximum member size in a listpack sorted set.", alias="zset-max-ziplist-value"),
)  # fmt: skip


def _build() -> dict[str, Option]:
    table: dict[str, Option] = {}
    ignored_reason = (
        Option(name, kind, default, "", IGNORED_SECTION, alias, mutable, hidden, group.reason)
        for group in IGNORED_OPTIONS
        for name, kind, default, alias, mutable, hidden in group.rows
    )
    for option in (*_EFFECTIVE, *ignored_reason):
        option.default_value  # noqa: B018 - raises OptionError where a default does not fit
        for name in filter(None, (option.name, option.alias)):
            assert name not in table, f"{name} is declared twice"
            table[name] = option
    return table


BY_NAME: dict[str, Option] = _build()
"""All options, by name and alias."""
OPTIONS: tuple[Option, ...] = tuple(dict.fromkeys(BY_NAME.values()))
"""All options, in declaration order."""
HIDDEN_ALIASES = frozenset({"primaryauth", "primaryuser"})
"""Like `Option.hidden`."""
FOR_CONFIG = {name: each for name, each in BY_NAME.items() if name not in ("loadmodule", "rename-command")}
"""Options visible to CONFIG, by name and alias. As in Redis, a few others exist only at startup."""
