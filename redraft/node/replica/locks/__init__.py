"""The key locks of a shard, and the commands that wait for them (docs/commit-protocol.md)."""
