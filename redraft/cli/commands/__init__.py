"""The subcommands of `redraft`. Each module in `MODULES` provides `run(arguments)` and `build_parser()`.

`run` parses the arguments, does the work, prints the result and returns the exit status. `completion` generates the
shell completion from the parsers. `overview` groups the subcommands for the help, and a new one needs an entry there.
Start with `check` for a small example.

`cluster` has the other subcommands, which inspect and administer a running cluster. It passes the longer ones to
`leaders`, `replicas`, `slots` and `transactions`. The subcommand `redraft cluster` itself is in `create`. `archiver` is
not a subcommand, but the process that a server starts for `archive-log`.
"""

MODULES = {
    "completion": "completion",
    "config": "config",
    "check": "check",
    "top": "top",
    "changes": "changes",
    "backup": "backup",
    "restore": "restore",
    "standby": "standby",
    "cluster": "create",
    "server": "server",
    "local": "local",
    "log": "log_dump",
    "export": "export_data",
    "image": "image_dump",
    "import": "import_data",
    "recover": "recover",
    "repair": "repair",
    "zone": "zone",
}
"""The module of each subcommand, imported on demand so that `redraft status` does not load the server. Subcommands that
are not listed are in `cluster.COMMANDS`."""
