"""The files beside a shard's image that tell of a replacement which is not finished.

A node writes them, and its next start does what is left (`server.store.shard_storage`). Whoever reads the directory of a
stopped node must heed them, too (`stopped`).
"""

SNAPSHOT_MARKER = "INSTALL"
"""The file that says that the snapshot in `incoming` is to be the image."""
CLEAR_MARKER = "CLEAR"
"""The file that says that the image and the log are to go, since other nodes hold the shard."""
RESTORE_MARKER = "RESTORE"
"""The file that says where the log begins anew, while only the copy of a damaged log store knows that."""
NEW_IMAGE = "new-image"
NEW_IMAGE_MARKER = "REPLACE"
"""The file that says that the image in `new-image` is to take the place of the present one."""
