"""Command statistics, MONITOR, SLOWLOG, LATENCY and the ACL log."""
