"""Unsupported commands of Redis, its modules and Valkey, with the reason given to clients.

The error starts like Redis's unknown-command error, which client libraries use for feature detection.
`tools/references` lists them in docs/reference/commands.md.
"""

from __future__ import annotations

_NAMES_BY_REASON = {
    "join a Raft cluster instead": "replicaof slaveof",
    "redraft has no array type": "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen "
    "armget armset arnext arop arring arscan arseek arset",
    "redraft's vector sets have no graph; use VSIM with ELE": "vlinks",
    "redraft has no path hash type": "phdel phget phgetall phmget phmset phpathcount phpathdel phpathexists phpathscan "
    "phprefixes phscan phset",
    "the members of a set have no TTLs; those of a hash do": "saddex sexpire sexpireat sexpiretime spersist spexpire "
    "spexpireat spexpiretime spttl sttl",
    "redraft has no Roaring bitmap type": "bitconvert bitroarop",
    "use BITPOS": "bitrangeintarray",
    "use a script that pops or removes the members and adds them": "bzmove zmove zmovemember",
    "redraft has no hash templates; use HSET": "himport",
    "use a `volatile-` eviction policy, which spares the keys without a TTL": "bless",
    "redraft has the time series commands of Redis 8.8": "ts.nrange ts.nrevrange ts.querylabels ts.read",
    "use `redraft backup`": "backup",
    "it is internal to Redis's slot migration": "trimslots cluster|syncslots",
    "use CLUSTER MIGRATION": "cluster|migrateslots cluster|getslotmigrations cluster|cancelslotmigrations",
    "use CLUSTER GETKEYSINSLOT and UNLINK": "cluster|flushslot",
    "redraft has no ACL roles; give the rules to each user": "acl|delrole acl|getrole acl|roles acl|setrole",
    "users are replicated, so all nodes have the same; use ACL LIST": "acl|digest",
    "use CONFIG GET": "config|info",
}
REASONS = {name.encode(): reason for reason, names in _NAMES_BY_REASON.items() for name in names.split()}
"""By the command's full lower-case name (`replicaof`, `cluster|flushslot`)."""
AT_STANDBY = REASONS | dict.fromkeys(
    (b"replicaof", b"slaveof"), "this cluster is a standby: use redraft standby promote, switchover or follow"
)

_SEARCH_NAMES_BY_REASON = {
    "use FT.DROPINDEX": "ft.drop",
    "redraft has no synonyms, suggestions or spelling correction": "ft.dictadd ft.dictdel ft.dictdump ft.spellcheck "
    "ft.sugadd ft.sugdel ft.sugget ft.suglen ft.syndump ft.synupdate",
    "redraft has no query profiler or search settings": "ft.config ft.profile",
    "documents are ordinary keys: use the hash or JSON commands": "ft.add ft.del ft.get ft.mget",
}
_SEARCH_REASONS = {name.encode(): reason for reason, names in _SEARCH_NAMES_BY_REASON.items() for name in names.split()}

_TYPES_BY_REASON = {
    REASONS[b"arset"]: "array", REASONS[b"vlinks"]: "vectorset", REASONS[b"phset"]: "pathhash",
    REASONS[b"saddex"]: "set", REASONS[b"bitconvert"]: "bitmap", REASONS[b"zmove"]: "zset",
}  # fmt: skip

CATEGORIES = ("array",)
"""The ACL categories of Redis 8 that contain only unsupported commands."""


_OBSOLETE = (b"stralgo", b"post", b"host:")
"""Names that only the command table of Redis 6.2 has."""


def maybe_type_of(name: bytes) -> str | None:
    """What TYPE replies for the keys of an unsupported command, given in lower case; None if that is unknown."""
    return _TYPES_BY_REASON.get(REASONS.get(name, ""))


def is_known(name: bytes) -> bool:
    """Whether a lower-case name is that of a command which Redis or Valkey has and redraft lacks."""
    return name in _OBSOLETE or explain(name) is not None


def explain(name: bytes, reasons: dict[bytes, str] = REASONS) -> str | None:
    """The end of the error text for a full lower-case command name, or None if the name is simply unknown."""
    reason = _SEARCH_REASONS.get(name) or reasons.get(name)
    return reason and f"unsupported: {reason}"
