"""The procedures of `redraft standby`: following another cluster, switchover, promotion and rejoining.

Start with `procedures`. Each procedure is a sequence of commands to the two clusters (`remote`). The clusters hold all
state, so an interrupted procedure can be run again. `lost_writes` reads the writes that an old source has and its
promoted standby lacks.

The nodes copy the data themselves (`features.standby`). See docs/reference/standby.md for the use of these procedures,
and docs/design/replication-protocol.md for the protocol.
"""
