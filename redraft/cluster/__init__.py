"""Cluster metadata, the Raft group that replicates it, and placement decisions derived from it.

This package does no I/O and has no access to user data or sessions. It and `shard` do not import each other.
"""
