"""The commands of Redis 8.8's vector sets, except VLINKS (`commands.absent`), and redraft's VLOAD."""

from __future__ import annotations

from redraft.datatypes.vectorset.commands import reads, similarity, writes  # noqa: F401 - each declares its commands
