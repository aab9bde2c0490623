"""Keeps RocksDB within the free space of its disk."""
