"""Redis's RDB serialization format, used by DUMP, RESTORE, import and export.

The encodings up to Redis 8.8 and Valkey 9 are converted to and from the plain types in `rdb.contents`. `formats` says
what each version can hold, and `file` reads whole files, streaming large values. This package does not depend on value
classes or commands, and opens only temporary files.

All input is untrusted. Malformed data raises `PayloadError`, using time and memory linear in its decompressed size.
"""
