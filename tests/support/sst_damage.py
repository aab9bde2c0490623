"""Corrupts a chosen part of an SST file."""

from pathlib import Path

from redraft.storage.sst.blocks import INDEX, PROPERTIES, BlockFile

HARMLESS = ("index", "filter", "properties", "metaindex", "salt", "magic", "no footer", "cut in properties")
"""The kinds of damage that leave the data blocks intact."""


def damage(path: Path, part: str) -> None:
    """Flip a byte, truncate the file or delete it."""
    data = bytearray(path.read_bytes())
    ends, offsets = {"empty": 0, "half": len(data) // 2, "no footer": -53}, {"first byte": 0, "salt": -44, "magic": -1}
    if path.suffix == ".sst":
        file = BlockFile(path, len(data))
        end = file.number(b"rocksdb.data.size") or 0
        offsets |= {"last data": end - 20, "filter": end, "index": file.named[INDEX].offset + 2, "metaindex": -70}
        offsets["properties"] = ends["cut in properties"] = file.named[PROPERTIES].offset + 100
    path.unlink()  # It may be a hard link.
    if part in ends:
        path.write_bytes(data[: ends[part]])
    elif part != "missing":
        data[offsets[part]] ^= 0xFF
        path.write_bytes(data)
