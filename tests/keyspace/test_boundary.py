"""Only the keyspace package may use a database's dicts and indexes, since some keys may be on disk instead."""

import re
from pathlib import Path

import redraft

SOURCE = Path(redraft.__file__).parent
INTERNALS = re.compile(
    r"\b(db|database|part|databases\[\w+\])\.(segments|order|positions|slot_counts|stored_index"
    r"|expiry_index(?!\.floor_ms)|deadlines(?=[.[])(?!\.size))\b"
)


def test_other_packages_reach_keys_only_through_the_methods_of_a_database():
    files = [path for path in SOURCE.rglob("*.py") if SOURCE / "keyspace" not in path.parents]
    uses = [f"{path.name}: {match[0]}" for path in files for match in INTERNALS.finditer(path.read_text())]
    assert len(files) > 500
    assert uses == []
    assert INTERNALS.search("context.db.deadlines.get(key)")
