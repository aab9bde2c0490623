"""Real nodes on small file systems, for `tools/disk-drill`."""
