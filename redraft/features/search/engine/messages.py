"""What a search's coordinator asks of each shard, and the answers. They travel in msgpack, and are never logged."""

from __future__ import annotations

import msgspec

from redraft.features.search.engine.documents import Cell
from redraft.keyspace.indexes import Definition


class Search(msgspec.Struct, frozen=True, array_like=True):
    """A query with the options that decide its matches."""

    text: bytes
    dialect: int
    parameters: dict[bytes, bytes]
    is_verbatim: bool = False
    keeps_stopwords: bool = False
    language: str = ""
    fields: list[bytes] | None = None
    keys: list[bytes] | None = None
    ranges: list[tuple[bytes, list[bytes]]] = []
    """Further conditions, each as in `query.Range`."""
    is_legacy: bool = True
    """Whether it must be matched and scored as before feature level 34, to agree with the shards of older nodes."""
    slop: int = -1
    """Negative for no limit."""
    in_order: bool = False


class Statistics(msgspec.Struct, frozen=True, array_like=True):
    """What scores depend on. All are integers, so that their sums over any shards are equal."""

    documents: int
    lengths: list[int]
    """The words in each TEXT field."""
    frequencies: list[int]
    """The documents with each word of the query."""


class Load(msgspec.Struct, frozen=True, array_like=True):
    """The fields to return for each key."""

    fields: list[tuple[bytes, bytes]]
    """Each as a name in the schema, a hash's field or a JSON path, with its name in the result."""
    is_whole: bool = False
    as_arrays: bool = False
    """Whether a path gives all its matches, as from dialect 3 on."""
    as_numbers: bool = False
    """Whether NUMERIC fields are converted."""
    required: list[bytes] = []
    """Those of the fields that must be in the schema, or be a distance."""
    operands: list[bytes] = []
    """The names of the fields that an aggregation calculates with."""


class Summary(msgspec.Struct, frozen=True, array_like=True):
    """The options of SUMMARIZE."""

    fragments: int
    words: int
    separator: bytes


class Excerpts(msgspec.Struct, frozen=True, array_like=True):
    """HIGHLIGHT and SUMMARIZE. Their options are by field, with None for all others."""

    search: Search
    statistics: Statistics | None
    tags: dict[bytes | None, tuple[bytes, bytes]]
    summaries: dict[bytes | None, Summary]


class Grouping(msgspec.Struct, frozen=True, array_like=True):
    """A GROUPBY that does not depend on the order of its rows. A shard may combine any of them."""

    keys: list[bytes]
    reducers: list[tuple[bytes, bytes]]
    """Each function, with its property."""


class Needs(msgspec.Struct, frozen=True, array_like=True):
    """The fields on which a command depends, apart from those that it loads; see `needs`."""

    names: list[bytes]
    all_text: bool = False


class _Request(msgspec.Struct, frozen=True, array_like=True):
    index: bytes
    max_work: int


class Names(_Request, frozen=True, tag=1):
    """List the indexes."""


class Exists(_Request, frozen=True, tag=2):
    """Get only the definition."""


class Describe(_Request, frozen=True, tag=3):
    """Get the `IndexState`."""


class Count(_Request, frozen=True, tag=4):
    """Get a query's `Statistics`."""

    search: Search


class Rank(_Request, frozen=True, tag=5):
    """Get the number of matches and the first rows: those of a KNN query by distance, and others in their order."""

    search: Search
    rows: int
    scorer: str
    statistics: Statistics | None = None
    sort_by: bytes | None = None
    descending: bool = False
    load: Load | None = None
    grouping: Grouping | None = None
    is_last: bool = False
    """Whether no later request reads the documents of its rows again."""
    is_scored: bool = False
    """Whether scores matter. Without `statistics`, they are those of the documents."""


class Fetch(_Request, frozen=True, tag=6):
    """Get a row for each key."""

    keys: list[bytes]
    load: Load
    excerpts: Excerpts | None = None


class Open(_Request, frozen=True, tag=7):
    """Take a snapshot, for requests that follow when the locks are released."""

    token: int
    load: Load
    """Covers all that they read from documents."""
    keeps_large: bool
    """See `index.old_values.Reader`."""
    accepts_progress: bool
    """Whether an index that is being built answers with its `IndexState` instead."""
    needs: Needs | None = None
    """None for all fields."""


class More(_Request, frozen=True, tag=8):
    """Get the next rows of a snapshot's last request."""


class TagValues(_Request, frozen=True, tag=12):
    """Get a row for each tag of a field, in order and perhaps repeatedly."""

    field: bytes


type Request = TagValues | Names | Exists | Describe | Count | Rank | Fetch | Open | More


class Row(msgspec.Struct, array_like=True, gc=False):
    """A match."""

    key: bytes
    score: float = 0.0
    sort_value: Cell = None
    distances: dict[bytes, float] = {}
    fields: dict[bytes, Cell] = {}
    operands: dict[bytes, Cell] | None = None
    """The values of those `Load.operands` that are not their texts in `fields`."""
    partials: list[list[float]] | None = None
    """If it stands for part of a group: the state of each reducer."""
    shard: int = 0
    """Set by the coordinator."""


def row_bytes(row: Row) -> int:
    """About the size of a row's loaded values in a reply."""
    size = len(row.sort_value) if type(row.sort_value) is bytes else 0
    for name, value in row.fields.items():
        size += len(name) + (len(value) if type(value) is bytes else 8) + 16
    return size


class IndexState(msgspec.Struct, frozen=True, array_like=True):
    """The state of an index in one replica."""

    documents: int
    unindexed: int
    """An estimate; 0 once it is built."""
    terms: int
    memory_bytes: int
    failures: int
    first_failure: tuple[bytes, str] | None
    """The lowest key that is left out, and why."""


class Answer(msgspec.Struct, array_like=True):
    """A shard's answer."""

    definition: Definition | None = None
    error: str = ""
    """The coordinator reports it only to a user who may read the index."""
    is_behind: bool = False
    """Whether the request must be repeated later."""
    total: int = 0
    rows: list[Row] = []
    statistics: Statistics | None = None
    progress: IndexState | None = None
    names: list[bytes] = []
    has_more: bool = False


encode = msgspec.msgpack.Encoder().encode
decode_request = msgspec.msgpack.Decoder(Request).decode
decode_answer = msgspec.msgpack.Decoder(Answer).decode
