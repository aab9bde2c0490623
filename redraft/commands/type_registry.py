"""What the rest of redraft needs to know about a data type that has a package in `datatypes`.

Such a package describes each of its types with a `DataType`, and calls `register`. Code in this layer and below reads
the tables here, and so never imports the package. Code in higher layers imports `DATA_TYPES` from `datatypes`, which
ensures that the list is complete.

Offline tools load this module, so it must not import the command table.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from redraft.keyspace import catalog
from redraft.rdb import module_values
from redraft.rdb.contents import ModuleContent
from redraft.rdb.module_values import ModuleType
from redraft.values import codec
from redraft.values.paged.composite import paged_class
from redraft.values.value import Value


@dataclass(frozen=True)
class ImportRule:
    """How a live import translates commands that have another effect at some sources than at the target."""

    name: str
    """Identifies the rule among the features of an import (`cli.importing.target_features`)."""
    commands: tuple[bytes, ...]
    """The upper-case names of the commands."""
    applies_to: Callable[[str], bool]
    """Whether a source with this Redis version needs the rule. The version is empty if it is unknown."""
    level: int
    """The feature level that the target needs for the translated commands."""
    probe: Callable[[bytes], list[bytes]]
    """Takes an unused key, and returns a call that changes nothing and that a target below `level` refuses."""
    translate: Callable[[list[bytes]], list[bytes]]


@dataclass(frozen=True, kw_only=True)
class DataType:
    """The description of one data type."""

    title: str
    """The type's name in messages for people."""
    level: int
    """The feature level that introduced the type. RESTORE refuses its values below that level."""
    group: str
    """The group of its commands. No blocking command may wait for its values."""
    value_class: type[Value]
    """Besides `Value`, it has the class method `decoded_bytes` (`values.record_sizes`)."""

    rdb_type: ModuleType
    content_class: type[ModuleContent]
    content_of: Callable[[Any], ModuleContent]
    """Converts a value for DUMP and for RDB files."""
    value_of: Callable[[Any], Value]
    """Converts decoded content to a value. Raises CommandError if the content is invalid."""
    restored_bytes: Callable[[bytes, int], int | None] = lambda _body, _size: None
    """Takes an encoded value and its decompressed size, and estimates what RESTORE allocates. Returns None if
    decompression is the only cost. May raise IndexError or PayloadError, or RefusedWriteError to keep an invalid
    payload out of the log."""

    redis_commands: Callable[[Any, bytes], Iterator[tuple[bytes, ...]]] | None = None
    """Set if Redis cannot load the encoded values. Takes a content and its key, and yields the commands that create it
    in Redis, or raises CommandError. `follower_needs` must then include `OWN_FORMAT`."""

    follower_needs: int = 0
    """The flags of `keyspace.replication.Needs` that a follower needs to store a value."""
    removal_events: tuple[bytes, ...] = ()
    """The keyspace events that already report the deletion of a key, so that no `del` follows them."""
    preview_command: tuple[bytes, ...]
    """The command by which the web page shows a value: its name, then the arguments that follow the key."""
    length_command: bytes = b""
    """The command that counts a value's elements, if there is one."""
    replace_command: tuple[bytes, ...] = ()
    """If the preview is the whole value as text, the command that stores an edited one, in the same form as
    `preview_command`. The text becomes its last argument."""
    import_rules: tuple[ImportRule, ...] = ()
    live_import_warning: str = ""
    """Printed when a live import from Redis first meets such a value, or a write to one."""
    replay_warning: Callable[[list[bytes], bool], str] | None = None
    """Takes a command of the group that an import replays, and whether its key is selected. Returns a warning that is
    printed once, or an empty string."""

    has_catalog: bool = False
    """Whether each database lists the keys with its values (`keyspace.catalog`). Only a `Composite` can have that, and
    a type with links needs it."""
    rename_linked: Callable[[Any, list[bytes]], Any] | None = None
    """The `follow` of RENAME and RENAMENX for a value that has links (`commands.links`)."""
    unlink_effect: Callable[[bytes], list[bytes]] | None = None
    """For a type with links: takes a key, and returns the effect that removes those of its value. That effect must
    ignore values of other types."""
    own_effects: Mapping[bytes, Callable[[list[bytes]], list[list[bytes]]]] = field(default_factory=dict)
    """The subcommands of REDRAFT that it records as effects, whose first argument is their only key. Each has a
    function that converts a call to those for a Redis replica."""
    order_for_redis: Callable[[list[list[bytes]], Callable[[str], None]], list[list[bytes]]] | None = None
    """Reorders a batch of effects that needs `TRANSLATION` for a Redis replica, before any is converted. It calls its
    second argument with the reason if the replica would not get the same data."""
    calls_for_redis: Mapping[bytes, Callable[[list[bytes]], list[list[bytes]]]] = field(default_factory=dict)
    """Like `own_effects`, for Redis's own commands by their upper-case names."""


DATA_TYPES: list[DataType] = []
BY_TAG: dict[int, DataType] = {}
"""By the tag of the type's records (`values.codec`)."""
BY_NAME: dict[bytes, DataType] = {}
"""By the name that TYPE replies."""
BY_CONTENT_CLASS: dict[type[ModuleContent], DataType] = {}
TYPE_GROUPS: set[str] = set()
"""The command groups of all registered types."""
REMOVAL_EVENTS: set[bytes] = set()
"""The `removal_events` of all registered types."""
OWN_EFFECTS: dict[bytes, Callable[[list[bytes]], list[list[bytes]]]] = {}
"""The `own_effects` of all registered types."""
CALLS_FOR_REDIS: dict[bytes, Callable[[list[bytes]], list[list[bytes]]]] = {}
"""The `calls_for_redis` of all registered types."""


def register(data_type: DataType) -> None:
    """Make a type known to the record codec, the RDB reader and the generic commands. Raises ValueError if its tag is
    taken."""
    codec.register(data_type.value_class)
    module_values.register(data_type.rdb_type)
    DATA_TYPES.append(data_type)
    BY_TAG[data_type.value_class.tag] = data_type
    BY_NAME[data_type.value_class.type_name] = data_type
    BY_CONTENT_CLASS[data_type.content_class] = data_type
    TYPE_GROUPS.add(data_type.group)
    REMOVAL_EVENTS.update(data_type.removal_events)
    OWN_EFFECTS.update(data_type.own_effects)
    CALLS_FOR_REDIS.update(data_type.calls_for_redis)
    if data_type.has_catalog:
        value_class: Any = data_type.value_class
        catalog.LISTED_CLASSES.update((value_class, paged_class(value_class)))
        catalog.LISTED_TYPES.add(value_class.type_name)
        catalog.LISTED_TAGS.add(value_class.tag)
