"""A shard replica: its Raft member, keyspace, command execution and flushes.

This package does no I/O and holds no session or protocol state. The caller supplies the log and the image.
"""
