"""The command table and the data commands, with one module per command group.

Each command is declared next to its handler, a function `(context, argv) -> reply`. A data command sees only its
`Context`: the keyspace, time, randomness and settings, all identical on every replica. Session and server commands are
declared in `node/commands/` and receive a `SessionContext`. Networking, reply encoding and routing do not belong here.
"""
