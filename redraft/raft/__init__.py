"""The Raft core. It is deterministic and uses no sockets, files, threads or clocks."""
