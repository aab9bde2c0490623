"""How far an import is that follows a Redis, so that whoever starts it again goes on there.

It is kept where the changes go to: each shard of the target has a key that is set together with them, in the same
transaction (`change_lane`). So whatever dies, a shard has done exactly the changes up to the place that its key names.
One that has had none for a while is told how far the others are.
"""

from __future__ import annotations

import time
from typing import NamedTuple

from redraft.cli.transfer.shards import Shards
from redraft.errors import UserError

NOTE_SECONDS = 2.0
"""How often a shard is told how far the import is."""
SILENT_SECONDS = 3 * NOTE_SECONDS
"""An import of which nothing is heard for so long has ended."""


class Place(NamedTuple):
    """A place between two changes of a source."""

    id: bytes
    """The source's replication id."""
    offset: int
    database: int
    """The one that is selected there."""

    def encode(self, shards: Shards) -> bytes:
        """Encode the place as the value of a marker key."""
        return b"%b %d %d %d" % (self.id, self.offset, self.database, shards.layout)


def find(shards: Shards, name: bytes) -> list[Place]:
    """How far each shard of the target is in an earlier import; nothing where there was none. Raises UserError."""
    places = []
    found = _read(shards, name)
    for each in found if any(found) else ():
        _, *words = (each or b"").split()
        if len(words) != len(Place._fields) + 1 or int(words[-1]) != shards.layout:
            raise UserError(
                "redraft: an earlier import cannot go on, since the target's slots have moved: empty the target, and"
                " begin anew",
                exit_code=4,
            )
        places.append(Place(words[0], int(words[1]), int(words[2])))
    return places


def see_that_it_has_ended(shards: Shards, name: bytes) -> None:
    """Raises UserError while another process goes on with an import."""
    before = _read(shards, name)
    time.sleep(SILENT_SECONDS)
    if _read(shards, name) != before:
        raise UserError("redraft: another process imports the same at this moment", exit_code=2)


def _read(shards: Shards, name: bytes) -> list[bytes | None]:
    """What the keys have, with the number of the batch that has set them."""
    found = []
    for index in range(shards.count):
        with shards.connect(index) as node:
            found.append(node("GET", shards.key_in(index, name)))
    return found
