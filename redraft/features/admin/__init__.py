"""Administrative commands that have no state of their own, and that involve several other features.

The package has no `attach` function. `assembly.node` imports the modules that declare commands, which adds them to the
command table. A handler finds the feature that it needs in `node.features`. Start with `server`, or with the module of
the command that you are looking for.

| Module | Commands |
|---|---|
| `server` | TIME, SAVE, BGSAVE, SHUTDOWN, ROLE, MONITOR and other commands about the server |
| `config` | CONFIG, and REDRAFT CONFIGURE and UNCONFIGURE for the shared settings (docs/reference/configuration.md) |
| `member_settings` | Which settings CONFIG at a gateway reads and changes at the members |
| `debug` | The DEBUG subcommands that test suites use |
| `gateway` | REDRAFT GATEWAY, which describes the cluster to a starting gateway |
| `sentinel_port` | The commands of `sentinel-port`, which has a command table of its own |

Two functions change which commands a client can use. `assembly.gateway` calls `gateway.refuse_member_commands`, so that
a gateway refuses the commands that need a replica. `redraft.server.net.acceptor` calls
`sentinel_port.serve_as_sentinel` for each connection to the Sentinel port.
"""
