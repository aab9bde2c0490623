"""Fills in the fields of results: from columns where those have the exact value, and otherwise from the documents."""

from __future__ import annotations

import numpy

from redraft.errors import CommandError
from redraft.features.search.engine.documents import ABSENT, Cell
from redraft.features.search.engine.index.columns import Array
from redraft.features.search.engine.index.layouts import IRREGULAR, LOWERED, VALUES, Name
from redraft.features.search.engine.index.segments import Table
from redraft.features.search.engine.index.snapshot import Snapshot
from redraft.features.search.engine.messages import Load, Row
from redraft.features.search.engine.numbers import maybe_number, normalized_number
from redraft.features.search.engine.schema import NUMERIC, TAG, TEXT, Field
from redraft.features.search.engine.work import Computation, Work
from redraft.resp.budget import TOO_LARGE


class Loader:
    """Executes one `Load` on a snapshot."""

    def __init__(self, snapshot: Snapshot, load: Load, *, is_legacy: bool = False) -> None:
        self._snapshot, self._load, self._schema = snapshot, load, snapshot.index.schema
        self._fields = {each.name: each for each in self._schema.fields}
        self._returned_numbers = {
            field.name for field in self._schema.fields if field.kind == NUMERIC and not load.as_numbers
        }
        """The fields whose text a search normalizes if RETURN names them."""
        self.columns: dict[bytes, Name] = {}
        """By name in the result. Only aggregations use columns."""
        for identifier, name in (
            load.fields if load.as_numbers and not (self._schema.is_json and load.as_arrays) else ()
        ):
            if (field := self._fields.get(identifier)) and field.kind in (NUMERIC, TAG, TEXT):
                role = LOWERED if name in load.required and self._schema.lowers(field) and not is_legacy else VALUES
                self.columns |= {name: (role, identifier)} if (role, identifier) in snapshot.index.layouts else {}
        self._others = [each for each in load.fields if each[1] not in self.columns]
        self._irregular: dict[bytes, list[bytes]] = {}
        """By key, the fields that `from_document` has to correct."""

    def read_fields(self) -> list[bytes] | None:
        """The fields or paths that it may read from documents; None for all."""
        names = [each for each, _ in (self._load.fields if self._schema.is_json else self._others)]
        return None if self._load.is_whole else [*map(self._identifier, names)]

    def _identifier(self, name: bytes) -> bytes:
        return self._fields[name].identifier if name in self._fields else name

    def maybe_irregular(self, table: Table, positions: Array) -> Array | None:
        """For each of some documents, whether one of the `columns` lacks its exact value."""
        column = table.columns[IRREGULAR]
        if not (codes := [code for _, name in self.columns.values() if (code := column.code_of(name)) >= 0]):
            return None
        found = numpy.zeros(len(positions), bool)
        for rows, owners in column.rows_of(positions):
            found[owners[numpy.isin(column.values[rows], codes)]] = True
        return found

    def from_columns(self, table: Table, positions: Array, rows: list[Row]) -> Computation[None]:
        """The first step for the rows of some documents."""
        if (irregular := self.maybe_irregular(table, positions)) is not None:
            names = table.columns[IRREGULAR]
            for at in irregular.nonzero()[0]:
                codes = names.values[names.starts[positions[at]] : names.starts[positions[at] + 1]]
                self._irregular[rows[at].key] = [names.terms[each] for each in codes.tolist()]
                yield 3
        for name, column in self.columns.items():
            for row, cell in zip(rows, table.columns[column].cells(positions), strict=True):
                if cell is not None:
                    row.fields[name] = cell
            yield 10 + len(rows) / 4

    def needs_document(self, row: Row) -> bool:
        """Whether `from_document` has anything to do."""
        return bool(self._others) or self._load.is_whole or row.key in self._irregular

    def from_document(self, row: Row, max_bytes: int) -> float:
        """The second step, which returns its work. It is indivisible, because a write may change the document in place.
        Raises CommandError, ColdReadError."""
        load, source, fields, wanted, size = self._load, self._snapshot.source(row.key), row.fields, self._others, 0
        work = Work()
        if irregular := self._irregular.pop(row.key, None):
            wanted = [each for each in load.fields if each[0] in irregular or each[1] not in self.columns]
        for identifier, name in wanted:
            if name in fields and not load.as_numbers:  # in RETURN, the first value for a name counts
                continue
            if (value := source.get(path := self._identifier(identifier), as_array=load.as_arrays)) is ABSENT:
                continue
            if identifier in self._returned_numbers and isinstance(value, bytes):
                value = normalized_number(value)
            fields[name] = value
            if self._schema.is_json:
                if name in load.operands and self._may_differ_from_operand(value, self._fields.get(identifier)):
                    row.operands = (row.operands or {}) | {name: source.operand(path)}
                work.charge(source.take_work())
                if (size := size + len(value or b"")) > max_bytes:
                    raise CommandError(TOO_LARGE)
        for name, text in source.everything(as_array=load.as_arrays) if load.is_whole else ():
            field = self._fields.get(name) if load.as_numbers else None
            number = maybe_number(text) if field is not None and field.kind == NUMERIC else None
            fields.setdefault(name, text if number is None else number)
            if (size := size + len(name) + len(text)) > max_bytes:
                raise CommandError(TOO_LARGE)
        return 8 + len(wanted) + len(fields) / 2 + work.done + source.take_work()

    def _may_differ_from_operand(self, text: Cell, field: Field | None) -> bool:
        """Whether a text from a JSON document may stand for another value. This spares most strings a second lookup."""
        if not isinstance(text, bytes):
            return False
        return self._load.as_arrays or (field is not None and field.kind == NUMERIC) or maybe_number(text) is not None
