"""`Node.server`: the I/O that commands delegate to the server."""

from __future__ import annotations

from redraft.node.base.shared_config import SharedConfig
from redraft.node.clients.migrate_request import KeyMigrator, NoKeyMigrator
from redraft.node.clients.sync_request import NoRdbExporter, RdbExporter


class ServerHooks:
    """The server replaces these defaults at startup."""

    def __init__(self) -> None:
        self.migrate_sender: KeyMigrator = NoKeyMigrator()
        """Sends keys to other servers (MIGRATE)."""
        self.rdb_sender: RdbExporter = NoRdbExporter()
        """Sends RDB files (SYNC)."""
        self.shared_config: SharedConfig | None = None
        """Applies CONFIG SET to the sibling processes of `--processes`."""
