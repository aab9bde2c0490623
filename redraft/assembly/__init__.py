"""Builds complete nodes from the core (`node`), the cross-shard code (`sharding`) and the features (`features`).

The core imports neither of the other two. `FullNode` extends the core's `Node`, and attaches each feature after those
that it needs. The server and the simulator both run that class. docs/design/extending.md says how to add a feature.

Start with `assembly.node`, which lists them all. `assembly.commands` has the complete command table, and
`assembly.logged_commands` the part that tools need to read a log. `assembly.gateway` starts a node that holds no
replica.
"""
