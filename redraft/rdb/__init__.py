"""Redis's RDB serialization format, used by DUMP, RESTORE, import and export.

The encodings of Redis 7.0 (RDB version 10) and earlier (listpack, intset, ziplist, zipmap, LZF) are converted to and
from the plain types in `rdb.contents`. `file.py` reads whole files up to version 14, streaming large values. This
package does not depend on value classes or commands, and opens no files.

All input is untrusted. Malformed data raises `PayloadError`, using time and memory linear in its decompressed size.
"""
