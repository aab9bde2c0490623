"""What a client announces with REPLCONF, and what it can therefore be sent.

A Redis replica skips a whole transaction that has an unknown command, and deletes its data before it finds that it
cannot load a snapshot. So it gets only what it is known to support. A tool gets everything, and reports its own errors.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from redraft.commands import parse
from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.features.standby.checkpoints.rdb_records import Requirements
from redraft.keyspace.replication import Needs
from redraft.node.sessions.sync_request import EVERYTHING, RdbContents
from redraft.rdb import formats
from redraft.rdb.formats import Feature, Format

EOF, PSYNC2, REDIS_8, IMPORTER = _CAPABILITIES = b"eof", b"psync2", b"rdb-channel-repl", b"redraft"
MAX_HOST_BYTES = 255
_LACKS_JSON = "the data has JSON documents: delete them, or set repl-json yes if all replicas have a JSON module"
_LACKS_MODULES = (
    "the data has values of a module's type, such as Bloom filters: delete them, or set repl-modules yes if all "
    "replicas have the modules of Redis 8"
)
_LACKS_OWN_FORMAT = (
    "the data has values that Redis cannot load from a snapshot or payload, such as vector sets: delete them, or copy "
    "the data with redraft export --for"
)
_LACKS_FIELD_TTLS = (
    "the data has hash fields with TTLs: use Redis 8 or Valkey 9, or set repl-format redis-7.4 for that release"
)


def requirements_of(needs: int) -> Requirements:
    """Those of a batch."""
    features = [Feature.FIELD_TTLS] if needs & Needs.FIELD_TTLS.value else []
    return Requirements.of(features, needs)


@dataclass(slots=True)
class Handshake:
    """See the module."""

    host: str
    port: int = 0
    capabilities: set[bytes] = field(default_factory=set)
    valkey_major: int = 0
    is_rdb_only: bool = False
    parts: RdbContents = EVERYTHING

    def announce(self, name: bytes, value: bytes) -> None:
        """Apply an option of REPLCONF. Raises CommandError."""
        match name.lower():
            case b"capa":
                self.capabilities |= {value.lower()}.intersection(_CAPABILITIES)
            case b"listening-port":
                self.port = parse.integer(value)
            case b"ip-address":
                if len(value) > MAX_HOST_BYTES or not value.translate(None, b".:-_%[]").isalnum():
                    raise CommandError("ERR REPLCONF ip-address must be a host name or an IP address")
                self.host = value.decode()
            case b"version":
                self.valkey_major = parse.integer(value.partition(b".")[0], "ERR Unrecognized version format")
            case b"rdb-only":
                self.is_rdb_only = value != b"0"
            case b"rdb-filter-only":
                for word in value.split():
                    if word.lower() != b"functions":
                        raise CommandError(f"ERR Unsupported rdb-filter-only option: {word.decode('latin-1')}")
                self.parts = RdbContents(keys=False, functions=bool(value.split()))
            case _:
                raise CommandError(f"ERR Unrecognized REPLCONF option: {name.decode('latin-1')}")

    @property
    def is_server(self) -> bool:
        """Whether it is Redis or Valkey, and not a tool."""
        return PSYNC2 in self.capabilities and IMPORTER not in self.capabilities

    def rdb_format(self, settings: Settings, features: frozenset[Feature] = frozenset()) -> Format:
        """The format in which it gets data with some features."""
        if IMPORTER in self.capabilities:
            return formats.oldest_format(frozenset(Feature))
        if self.valkey_major:
            return formats.VALKEY_9 if self.valkey_major >= 9 else formats.REDIS_7_2
        if settings.repl_format in formats.FORMATS:
            return formats.FORMATS[settings.repl_format]
        if not self.is_server:
            return formats.oldest_format(features)
        return formats.REDIS_7_4 if REDIS_8 in self.capabilities else formats.REDIS_7_0

    def require(self, settings: Settings, needed: Requirements) -> None:
        """Raise CommandError unless it can hold some data. Newer details of streams are reduced as in an export."""
        if needed.json and self.is_server and not settings.repl_json:
            raise CommandError(f"ERR {_LACKS_JSON}")
        if needed.own_format and self.is_server:
            raise CommandError(f"ERR {_LACKS_OWN_FORMAT}")
        if needed.modules and self.is_server and not settings.repl_modules:
            raise CommandError(f"ERR {_LACKS_MODULES}")
        if Feature.FIELD_TTLS in needed.features - self.rdb_format(settings, needed.features).features:
            raise CommandError(f"ERR {_LACKS_FIELD_TTLS}")
