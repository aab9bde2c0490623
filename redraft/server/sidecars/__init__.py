"""A node's helper processes. The node starts and restarts them, and each exits when its standard input closes.

* The keepalive sidecar tells the peers that a stalled node is still alive, so that they start no election. A thread
  could not, because one C call can hold the GIL for seconds. Start with `keepalive`, the node's side. `keepalive_main`
  is the process.
* The archiver copies the log to the backup location of `archive-log` (docs/reference/backup.md), so that a slow
  location stalls no node. Start with `archiver`, the node's side. `cli.commands.archiver` is the process.

`keepalive_ipc` and `archiver_ipc` define the messages on the pipes.
"""
