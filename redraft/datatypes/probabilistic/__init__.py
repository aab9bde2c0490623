"""Bloom and cuckoo filters, count-min sketches, top-k and t-digest, as in the RedisBloom module of Redis 8.8.

* `bloom`, `cuckoo`, `count_min`, `top_k` and `t_digest` are the value types. Start with `count_min`, the shortest.
* `blocks` stores their arrays, and `hashing` has the hash functions.
* `commands` has a module for each type, and so has `rdb_forms`.

A filter cannot be rebuilt from its items. So the hash functions and the layout of the arrays are Redis's, and a filter
or count-min sketch gives exactly its answers. Writes are logged with their arguments, which makes all of that, and the
limits and defaults, part of the log format.

This module registers the types. It does not import `commands`, so that offline tools can decode values without them.
"""

from __future__ import annotations

from redraft.commands import modules, type_registry
from redraft.datatypes.probabilistic.rdb_forms import content
from redraft.datatypes.probabilistic.rdb_forms.bloom import BloomContent
from redraft.datatypes.probabilistic.rdb_forms.count_min import CountMinContent, silent_increments
from redraft.datatypes.probabilistic.rdb_forms.cuckoo import CuckooContent
from redraft.datatypes.probabilistic.rdb_forms.t_digest import TDigestContent
from redraft.datatypes.probabilistic.rdb_forms.top_k import TopKContent
from redraft.keyspace.replication import Needs
from redraft.levels import MODULE_TYPES
from redraft.rdb.module_values import ModuleType

_TYPES: tuple[tuple[str, str, type[content.ValueContent], tuple[bytes, ...]], ...] = (
    ("Bloom filter", "bf", BloomContent, (b"BF.INFO",)),
    ("cuckoo filter", "cf", CuckooContent, (b"CF.INFO",)),
    ("count-min sketch", "cms", CountMinContent, (b"CMS.INFO",)),
    ("top-k", "topk", TopKContent, (b"TOPK.LIST", b"WITHCOUNT")),
    ("t-digest", "tdigest", TDigestContent, (b"TDIGEST.INFO",)),
)
"""The title, command group, RDB form and preview command of each type."""

modules.register(
    modules.Module(
        "bf",
        {MODULE_TYPES: 80800},
        groups=tuple(group for _, group, _, _ in _TYPES),
        acl_categories=("bloom", "cuckoo", "cms", "topk", "tdigest"),
    )
)

for _title, _group, _form, _preview in _TYPES:
    type_registry.register(
        type_registry.DataType(
            title=_title,
            level=MODULE_TYPES,
            group=_group,
            value_class=_form.value_class,
            rdb_type=ModuleType(_form.value_class.type_name.decode(), (_form.version,), _form.read),
            content_class=_form,
            content_of=_form,
            value_of=content.value_of,
            restored_bytes=content.restored_bytes,
            follower_needs=Needs.MODULES.value,
            preview_command=_preview,
            calls_for_redis={b"CMS.INCRBY": silent_increments} if _form is CountMinContent else {},
        )
    )
