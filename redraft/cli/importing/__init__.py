"""Data transfer from and to Redis, for `redraft import` and `redraft export`.

`file_import` and `live` drive an import. Snapshots go through `loader`, `key_writer` and `pipeline`; AOF and replicated
commands go through `change_applier` and `replay_pipeline`. `report` prints the result, and `dry_run` predicts it.
The RDB format is in `redraft.rdb`.

Start with `file_import`. An import is an ordinary client of its target, and survives reconnects. The batches of a
snapshot are idempotent, so they are simply sent again. Later commands are applied exactly once: each batch is a
transaction that also records its position in a marker key. `deadlines` keeps keys from expiring at the target while the
import is behind its source. The manual page is docs/reference/migrating.md.
"""
