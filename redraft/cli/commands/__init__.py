"""The subcommands of `redraft`."""
