"""Other nodes: membership, connections, fencing, clock offsets and state-loss detection."""
