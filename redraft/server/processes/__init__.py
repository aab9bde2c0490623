"""Runs several nodes on one machine, for `redraft local` and `--processes` (docs/reference/deployment.md).

Start with `local_cluster`, the parent that starts, watches and stops one child process per node. `supervisor_lock`
gives the directory to one parent at a time. `parent_pipe` stops the children if the parent dies.
`restart_socket` carries `redraft local --restart` to the parent.

With `--processes`, the children share a port and must have the same configuration. So a child passes CONFIG SET to the
parent (`control_client`, `control_messages`), which applies it to all children or to none (`control_server`).
"""
