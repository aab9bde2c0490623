"""Vector sets, as in Redis 8.8, but without a graph: a search scans the vectors, so its results are exact.

* `vector_set` is the value type. Start there.
* `rows` converts vectors to their stored form and back, and `projection` reduces their dimensions.
* `scan` finds the nearest elements. `filters` parses and evaluates its expressions, on the fields from `attributes`.
* `commands` has the V commands.
* `rdb_form` is the form of a set in DUMP payloads and RDB files, and `exporting` converts a set to VADD commands.

`rows`, `projection`, `scan` and `exporting` import numpy, so the other modules import them on first use.

Writes are logged with their arguments, so the limits and every bit of a stored vector are part of the log format.
"""

from __future__ import annotations

from redraft.commands import modules, type_registry
from redraft.datatypes.vectorset import rdb_form
from redraft.datatypes.vectorset.vector_set import VectorSet
from redraft.keyspace.replication import Needs
from redraft.levels import MODULE_TYPES

modules.register(modules.Module("vectorset", {MODULE_TYPES: 1}, groups=("vector_set",), acl_categories=()))

type_registry.register(
    type_registry.DataType(
        title="vector set",
        level=MODULE_TYPES,
        group="vector_set",
        value_class=VectorSet,
        rdb_type=rdb_form.RDB_TYPE,
        content_class=rdb_form.VectorSetContent,
        content_of=rdb_form.content_of,
        value_of=rdb_form.value_of,
        restored_bytes=rdb_form.restored_bytes,
        redis_commands=rdb_form.redis_commands,
        follower_needs=(Needs.MODULES | Needs.OWN_FORMAT).value,
        preview_command=(b"VRANGE", b"-", b"+", b"100"),
        length_command=b"VCARD",
        live_import_warning="Redis 8.8.0 does not replicate a VADD that replaces an element of a vector set, so the "
        "target misses such updates: stop them during the import",
    )
)
