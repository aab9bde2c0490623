"""JSON documents, as in the RedisJSON module of Redis 8.6.

* `text` parses and prints documents, and `document` is the value type. Start there.
* `path_syntax` parses paths, and `path` finds their matches. Search uses both to index documents.
* `commands` has the JSON commands, with their effects and size estimates.
* `rdb_form` is the form of a document in DUMP payloads and RDB files.
* `importing` adapts a live import to older sources.

This module registers the type. It does not import `commands`, so that offline tools can decode documents without them.

Writes are logged with their arguments, so the limits, the meaning of a path and the text of a number are all part of
the log format.
"""

from __future__ import annotations

from redraft.commands import modules, type_registry
from redraft.datatypes.json import importing, rdb_form
from redraft.datatypes.json.document import Document
from redraft.keyspace.replication import Needs
from redraft.levels import JSON_AND_SEARCH

modules.register(modules.Module("ReJSON", {JSON_AND_SEARCH: 80600}, groups=("json",), acl_categories=("json",)))

type_registry.register(
    type_registry.DataType(
        title="JSON",
        level=JSON_AND_SEARCH,
        group="json",
        value_class=Document,
        rdb_type=rdb_form.RDB_TYPE,
        content_class=rdb_form.JsonContent,
        content_of=rdb_form.content_of,
        value_of=rdb_form.value_of,
        restored_bytes=rdb_form.restored_bytes,
        follower_needs=Needs.JSON.value,
        removal_events=(b"json.del",),
        preview_command=(b"JSON.GET",),
        replace_command=(b"JSON.SET", b"$"),
        import_rules=(importing.KEEP_EMPTIED_DOCUMENTS,),
    )
)
