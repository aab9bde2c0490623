"""Messages between nodes: handshake, framing, outgoing queues and keepalives."""
