"""Sockets and TLS for clients and peers. `server.loop.reactor` polls the sockets.

Start with `connection`, the state of one client's connection. `listeners` binds the ports, `acceptor` admits a
connection, the reactor reads its requests, and `writer` sends its replies at the end of each tick. Peers connect to the
same port as clients. All sockets are non-blocking, and a TLS socket has the interface of a plain one.

| Topic | Modules |
|---|---|
| Slow, idle and disconnected clients | `backpressure`, `idle_clients`, `departed_clients` |
| Links between nodes | `peer_sockets`, `gateway_sockets`, `relay_sockets`, `reserved_connections` |
| TLS (docs/reference/tls.md) | `tls`, `tls_handshakes`, `certificates` |
| Outbound connections of trio tasks | `stream`, `resp_client` |
"""
