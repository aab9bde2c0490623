"""An observer of a keyspace."""

from __future__ import annotations

from redraft.keyspace.database import Database


class Observer:
    """Records the keys and database numbers that it is notified of."""

    def __init__(self) -> None:
        self.heard: list[bytes | int] = []

    def on_write(self, database: Database, key: bytes, notify: bool) -> None:
        self.heard.append(key)

    def on_replace(self, number: int) -> None:
        self.heard.append(number)
