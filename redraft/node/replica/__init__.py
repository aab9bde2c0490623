"""Services around one replica: leadership, flushing, expiry, eviction, quotas and blocked clients."""
