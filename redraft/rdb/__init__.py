"""Redis's RDB serialization format, used by DUMP, RESTORE, import and export.

The encodings up to Redis 8.12 and Valkey 9.2 are read into the plain types in `rdb.contents`. `formats` says
which versions are written, and `file` reads whole files, streaming large values. This package does not depend on value
classes or commands, and opens only temporary files.

All input is untrusted. Malformed data raises `PayloadError`, using time and memory linear in its decompressed size.

Start with `contents`, and then read `payload` for a single value or `file` for a whole file.

| Topic | Modules |
|---|---|
| Reading a value | `decode` up to Redis 7.0, `newer` for any version, `parts` for a large value |
| Writing | `encode` for a value, `file_writer` for a file |
| Lengths, strings and type bytes | `reader`, `writer`, `types`, `dialects` |
| Compact encodings | `listpack`, `intset`, `ziplist`, `zipmap` |
| Values with a format of their own | `stream`, `field_ttls`, `hash_templates`, `module_values` |
| Other records | `functions`, `search_module` |

docs/reference/migrating.md describes import and export for users.
"""
