"""Moves the keys that Redis cannot load from an exported RDB file into a file of commands.

These are the keys of the types that have `DataType.redis_commands`. The commands are in RESP, for `redis-cli --pipe`.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from redraft.cli.common.output_file import replacing
from redraft.commands.type_registry import DataType
from redraft.datatypes import DATA_TYPES
from redraft.errors import CommandError, UserError
from redraft.rdb import module_values, newer
from redraft.rdb.file import CHUNK_BYTES, HEADER_BYTES, Database, FileReader, Key
from redraft.rdb.file_writer import FileWriter
from redraft.rdb.formats import Format
from redraft.shard.entry import pack

COMMAND_TYPES = {data_type.rdb_type.name: data_type for data_type in DATA_TYPES if data_type.redis_commands}
"""By the name that TYPE replies."""
_FIRST_COMMAND = pack((b"ECHO", b"redraft export"))
"""The first command of an export, by which an import recognizes the file."""
_TRAILER_BYTES = 9
"""The opcode that ends an RDB file, and its checksum."""


def move_to_commands(rdb_path: Path, rdb_format: Format, commands_path: Path) -> int:
    """Write the commands, and rewrite a valid RDB file without their keys. Returns the number of those keys. If there
    are none, nothing is written. Raises UserError, OSError."""
    with rdb_path.open("rb") as source:
        if not any(map(_maybe_command_type, FileReader(source.read).records())):
            return 0
    with rdb_path.open("rb") as source, replacing(commands_path) as commands_part:
        shutil.copymode(rdb_path, commands_part)
        with commands_part.open("wb") as out:
            out.write(_FIRST_COMMAND)
            moved = list(_write_commands(FileReader(source.read), out))
        with replacing(rdb_path) as rdb_part, rdb_part.open("wb") as out:
            writer = FileWriter(out.write, rdb_format)
            size = rdb_path.stat().st_size
            source.seek(HEADER_BYTES)
            for start, end in [*moved, (size - _TRAILER_BYTES, size)]:
                while data := source.read(min(CHUNK_BYTES, start - source.tell())):
                    writer.add(data)
                source.seek(end)
            writer.end()
    return len(moved)


def is_commands_file(path: Path) -> bool:
    """Whether `move_to_commands` has written a file. Raises OSError."""
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(len(_FIRST_COMMAND)) == _FIRST_COMMAND


def _maybe_command_type(record: object) -> DataType | None:
    return COMMAND_TYPES.get(module_values.type_name(record.body)) if isinstance(record, Key) else None


def _write_commands(reader: FileReader, out: BinaryIO) -> Iterator[tuple[int, int]]:
    """Yield the offsets at which each converted record starts and ends."""
    database = selected = 0
    for record in reader.records():
        if isinstance(record, Database):
            database = record.number
        elif isinstance(record, Key) and (data_type := _maybe_command_type(record)):
            assert data_type.redis_commands is not None
            if database != selected:
                out.write(pack((b"SELECT", b"%d" % database)))
                selected = database
            out.write(pack((b"DEL", record.name)))
            try:
                out.writelines(map(pack, data_type.redis_commands(newer.decode_any(record.body), record.name)))
            except CommandError as error:
                raise UserError(
                    f"Redis cannot be given the {data_type.title} {record.name.decode(errors='replace')!r}: "
                    f"{error.text.removeprefix('ERR ')}; export without --for, or delete the key"
                ) from None
            if record.deadline_ms is not None:
                out.write(pack((b"PEXPIREAT", record.name, b"%d" % record.deadline_ms)))
            yield reader.record_offset, reader.offset
