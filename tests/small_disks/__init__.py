"""Real nodes on small file systems, for `tools/drill disk`."""
