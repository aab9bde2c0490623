"""The subcommands of `redraft`. Each module in `MODULES` provides `run(arguments)` and `build_parser()`."""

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
