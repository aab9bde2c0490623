"""Keeping a node within `maxmemory` and its capacity: quotas and eviction."""
