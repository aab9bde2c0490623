"""The `redraft` command line tool (docs/reference/cli.md).

Start with `main`. It imports only the module of the requested subcommand, calls its `run`, and returns the exit status.
A user error is raised as a `UserError`, which `main` prints without a traceback and without passwords.

Most subcommands are ordinary clients of a running cluster. Others start nodes (`redraft server`, `redraft local`), or
work on a stopped node's directory (such as `redraft repair`).

| Package | Job |
|---|---|
| `commands` | The subcommands: their arguments and their output |
| `common` | The client, the argument parser and the formatting that subcommands share |
| `backup` | Backups, the log archive and the planning of a restore |
| `importing` | Data transfer from and to Redis |
| `standby` | Following another cluster, and failing over |
"""
