"""RocksDB storage: the Raft logs (`log_store`), shard images (`image`) and the data directory (`directory`).

A node has one log store for all its groups, so one fsync covers all their new entries. Each shard also has an *image*:
its keyspace exactly as of one log index. A flush moves the image to a later index atomically, after which the log can
be compacted. A restart loads the image and replays the rest of the log.

Start with `directory`, which shows the files, and then read `log_store` and `image`. `server.persistence` connects them
to a node. The manual pages are docs/reference/disk.md and docs/reference/recovery.md.

| Topic | Modules |
|---|---|
| The log | `log_store`, `group_log`, `log_records` (the format), `sideloaded` (large entries), `synced` |
| Images | `image`, `image_records` (the format), `open_images`, `checkpoint_writer`, `read_ahead` |
| Disk space | `reclaim`, and the package `space` |
| Corruption in a running node | `scrub`, `log_copy`, `loss_journal` |
| Reading a stopped node | `stopped`, `log_reader`, `image_reader` |
| Reading corrupt files for `redraft repair` | `salvage`, `wal`, `overwritten`, and the package `sst` |

Design:

* Only this package imports rocksdict. It treats the contents of entries and records as opaque.
* Inspecting a directory does not change it. RocksDB discards what it cannot read when opened for writing, so startup
  first verifies the data through symbolic links (`storage.mirror`).
* Synced entries are never dropped silently. The log store refuses to open if it recovers less than was synced.
* A failed fsync is never retried, because the kernel may have dropped the data. It disables the log store.
"""
