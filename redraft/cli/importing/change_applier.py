"""Applies changes from an AOF or a replication stream to the target, in order.

Commands are translated, filtered by the selection and passed to a queue. Unsupported commands are reported. A target
with cross-shard transactions counts as one shard (`change_queue`); an older sharded target needs `per_shard_queue`.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Sequence
from functools import partial
from hashlib import sha256

from redraft.cli.common.client import Connector, RefusedError
from redraft.cli.importing.change_queue import AtomicQueue, ChangeQueue, split_by_key
from redraft.cli.importing.command_keys import database_positions
from redraft.cli.importing.command_stream import Change
from redraft.cli.importing.cross_shard import CrossShard
from redraft.cli.importing.deadlines import Deadlines
from redraft.cli.importing.early_expiry import ExpiryWatch
from redraft.cli.importing.field_commands import FIELD_EXPIRY
from redraft.cli.importing.obstacles import Kind, Obstacles
from redraft.cli.importing.per_shard_queue import PerShardQueue
from redraft.cli.importing.replay_pipeline import ReplayPipeline
from redraft.cli.importing.search_indexes import command_line
from redraft.cli.importing.selection import Selection
from redraft.cli.importing.shards import Shards, select_database
from redraft.cli.importing.target_database import FieldDeadlines
from redraft.cli.importing.target_features import ALL_FEATURES, Features
from redraft.cli.importing.translation import REPLACING_NAMES, is_already_done
from redraft.cli.importing.type_filter import is_source_missing, selected_commands
from redraft.commands import absent
from redraft.datatypes import DATA_TYPES
from redraft.datatypes.all import TABLE
from redraft.errors import CommandError
from redraft.rdb.formats import Feature
from redraft.resp.quoting import quoted

MAX_REPORTED_ERRORS = 10
"""How many failed commands are quoted in the report."""
SHOWN_WORDS = 3

FIELD_TTLS = "field TTLs need a target at feature level 22 from the start; --drop-field-ttls imports without them"
UNSUPPORTED_KEYS = {
    **dict.fromkeys((b"JSON.MSET", b"TS.MADD"), slice(1, None, 3)),
    **dict.fromkeys((b"BLESS", b"BITROAROP"), slice(2, 3)),
    **dict.fromkeys((b"ZMOVE", b"ZMOVEMEMBER"), slice(1, 3)),
}
"""The arguments that some commands write to, which the command table lacks or cannot find in a refused call."""
KEYLESS_UNSUPPORTED = (b"CLUSTER", b"SFLUSH", b"TRIMSLOTS", b"FUNCTION")
_REPLAY_WARNINGS = {each.group: each.replay_warning for each in DATA_TYPES if each.replay_warning is not None}


def marker_name(what: bytes) -> bytes:
    """The name of an import's markers. `what` identifies the import: its source and its selection."""
    return b"redraft:import:" + sha256(what).hexdigest()[:16].encode()


def _keys_of_refused(argv: list[bytes]) -> list[bytes]:
    """The keys that a command which cannot be applied may write. For an unknown one, that is its first argument."""
    name = argv[0].upper()
    if name in UNSUPPORTED_KEYS:
        return argv[UNSUPPORTED_KEYS[name]]
    try:
        return [argv[at] for at in TABLE.lookup(argv).key_positions(argv)]
    except CommandError:
        return [] if name in KEYLESS_UNSUPPORTED else argv[1:2]


def _deletes_documents(argv: list[bytes]) -> bool:
    return argv[0] == b"FT.DROPINDEX" and len(argv) > 2


class ChangeApplier:
    """Selects the commands of each change, queues them and counts failures."""

    def __init__(
        self,
        connector: Connector,
        shards: Shards,
        selection: Selection,
        notify: Callable[[str], None],
        name: bytes = b"",
        done: Sequence[int] = (),
        *,
        deadlines: Deadlines | None = None,
        protected: Collection[int] = (),
        kept_names: Collection[bytes] = (),
        watch: ExpiryWatch | None = None,
        features: Features = ALL_FEATURES,
    ) -> None:
        """`name` is the marker name, random by default. `done` has each shard's applied offset from an earlier attempt.
        `protected` lists the target databases with pre-existing keys, which must not be flushed or swapped.
        `kept_names` are its own indexes and aliases. Raises UserError."""
        self._deadlines = deadlines
        self._features = features
        self._protected, self._kept_names = protected, kept_names
        self._watch = watch
        self._notify = notify
        self._connector = connector
        self._selection = selection
        self._matches = selection.matches
        self._takes_all = selection.is_whole and shards.count == 1
        self.databases: set[int] = set()
        """The target databases used so far, which are known to exist."""
        name = name or marker_name(secrets.token_bytes())
        self._done = done or [-1] * shards.count
        self._pipelines = [
            ReplayPipeline(partial(shards.connect, index), shards.key_in(index, name), self._on_refused, notify, watch)
            for index in range(shards.count)
        ]
        self.queue: ChangeQueue
        if shards.count == 1:
            self.queue = AtomicQueue(self._pipelines[0], self._done[0], is_joined=shards.is_joined)
        else:
            self.queue = PerShardQueue(
                shards, self._pipelines, self._done, CrossShard(connector, watch), self.finish, self._on_refused
            )
        self.failed_count = 0
        self.errors: list[str] = []
        """The errors of the first commands that failed."""
        self.obstacles = Obstacles()
        """The commands that failed, by name."""
        self._skipped = Obstacles()
        """The unknown commands that were skipped for their first argument, although they may have further keys."""
        self.pending_warnings: dict[str, str] = {}
        """What to warn of at the first command of a group, by group."""
        self.warnings: list[str] = []
        """The warnings that were printed, for the report."""

    def warn_of(self, group: str) -> None:
        """Give a group's pending warning, if it has one."""
        self._warn(self.pending_warnings.pop(group, ""))

    def _warn(self, warning: str) -> None:
        if warning and warning not in self.warnings:
            self.warnings.append(warning)
            self._notify(f"warning: {warning}")

    def apply(self, change: Change, position: bytes = b"") -> None:
        """Queue a change; it is applied before `finish` returns. `position` is the source position after it, encoded
        for the markers. Raises UserError."""
        concerns_all = False
        for database, argv in selected_commands(change, self._selection, self._features, self._on_unsupported):
            target_db = self._selection.database(database)
            name = argv[0].upper()
            if self._deadlines is not None:
                self._deadlines.postpone_command(argv)
            if target_db is not None and target_db not in self.databases:
                self._require_database(target_db)
            try:
                if name == FIELD_EXPIRY and Feature.FIELD_TTLS not in self._features:
                    raise CommandError(f"ERR {FIELD_TTLS}")
                declared = TABLE.lookup(argv)
                positions = declared.key_positions(argv)
            except CommandError as error:
                if target_db is not None:
                    self._on_unsupported(argv, error.text)
                continue
            if declared.group in self.pending_warnings:
                self.warn_of(declared.group)
            if declared.group in _REPLAY_WARNINGS and target_db is not None:
                is_selected = self._matches is None or all(self._matches(argv[at]) for at in positions)
                self._warn(_REPLAY_WARNINGS[declared.group](argv, is_selected))
            if not positions and self._affects_protected(argv, target_db):
                self._on_refused(argv, "it would affect keys that the target had before the import")
                continue
            if name in REPLACING_NAMES and argv[1] in self._kept_names and not _deletes_documents(argv):
                self._notify(f"warning: the target keeps its own {quoted(argv[1])}; skipped {command_line(argv)}")
                continue
            if not self._map_databases(argv, target_db):
                continue
            if self._takes_all:
                for word in argv[1:] if name == b"SWAPDB" else ():
                    if word.isdigit():
                        self._require_database(int(word))
                self.queue.add((database, argv), [argv[at] for at in positions], change.end, position)
            elif not positions:
                self.queue.flush(change.end)
                if change.end > max(self._done):  # otherwise an earlier attempt applied it before any shard advanced
                    self._apply_keyless(database, argv)
                concerns_all = True
            elif target_db is not None:
                for part in split_by_key(argv, positions):
                    keys = [part[at] for at in (positions if part is argv else [1])]
                    if self._selects(part, keys):
                        self.queue.add((target_db, part), keys, change.end, position)
        self.queue.end_change(change.end, position)
        if concerns_all and position:
            self.save_marker(position, change.end)

    def track_deadlines(self, database: int, keys: dict[bytes, int], fields: FieldDeadlines) -> None:
        """Watch keys and fields that are about to get real deadlines. The markers record the earliest first. Raises
        UserError."""
        watch = self._watch
        assert watch is not None
        self.finish()
        earliest = watch.earliest_ms, watch.fields.earliest_ms
        for key, deadline_ms in keys.items():
            watch.track(database, key, deadline_ms)
        for key, deadlines in fields.items():
            for field, deadline_ms in deadlines.items():
                watch.fields.track((database, key), field, deadline_ms)
        if (watch.earliest_ms, watch.fields.earliest_ms) != earliest:
            for pipeline in self._pipelines:
                pipeline.refresh_marker()

    def _on_unsupported(self, argv: list[bytes], text: str) -> None:
        """Report a command that cannot be applied, unless the selection leaves out what it writes."""
        name, keys = argv[0].upper(), _keys_of_refused(argv)
        if keys and self._matches is not None and not any(map(self._matches, keys)):
            is_unknown = not (absent.is_known(name.lower()) or TABLE.maybe_get(name) or name in UNSUPPORTED_KEYS)
            if is_unknown and self._skipped.add(Kind.COMMAND, name.decode(errors="replace")):
                self._notify(f"warning: skipping the unknown command {quoted(name)} where its first key is left out")
            return
        if name != FIELD_EXPIRY or not self._selection.drops_field_ttls:
            self._on_refused(argv, text)

    def _affects_protected(self, argv: list[bytes], target_db: int | None) -> bool:
        match argv[0].upper():
            case b"FLUSHALL":
                return any(
                    database in self._protected for database in self._selection.target_databases() or self._protected
                )
            case b"FLUSHDB":
                return target_db in self._protected
            case b"FT.DROPINDEX":
                return _deletes_documents(argv) and 0 in self._protected
            case b"SWAPDB":
                return any(word.isdigit() and int(word) in self._protected for word in argv[1:])
        return False

    def _map_databases(self, argv: list[bytes], target_db: int | None) -> bool:
        """Rewrite a command's database arguments for the target, and return whether it can be applied. `target_db` is
        the target database in which it runs. Raises UserError."""
        for at in database_positions(argv):
            other = self._selection.database(int(argv[at]))
            if (other is None) != (target_db is None):
                self._on_refused(argv, "only one of its databases is selected")
                return False
            if other is not None:
                argv[at] = b"%d" % other
                if other not in self.databases:
                    self._require_database(other)
        return True

    def save_marker(self, position: bytes, offset: int) -> None:
        """Wait until all changes up to `offset` are applied, and set the markers to `position`, which encodes that
        offset. A shard that got further in an earlier attempt keeps its marker. Raises UserError."""
        self.finish()
        for pipeline, done in zip(self._pipelines, self._done, strict=True):
            if offset >= done:
                pipeline.save_marker(position)

    def _selects(self, argv: list[bytes], keys: list[bytes]) -> bool:
        """Whether all of a command's keys are selected. Reports the command if only some are."""
        if self._matches is not None and not all(map(self._matches, keys)):
            if any(map(self._matches, keys)):
                self._on_refused(argv, "only some of its keys are selected")
            return False
        return True

    def _apply_keyless(self, database: int, argv: list[bytes]) -> None:
        """Apply a keyless command after all earlier changes have been applied."""
        name = argv[0].upper()
        target_db = self._selection.database(database)
        calls: list[tuple[int, list[bytes]]] = []
        if (name == b"FLUSHALL" and self._selection.is_whole) or name in (b"FUNCTION", b"SCRIPT"):
            calls = [(0, argv)]
        elif (
            name in (b"FLUSHALL", b"FLUSHDB")
            and self._matches is None
            and (name == b"FLUSHALL" or not self._selection.merges_databases)
        ):
            target_databases = self._selection.target_databases() if name == b"FLUSHALL" else [target_db]
            calls = [(position, [b"FLUSHDB"]) for position in target_databases if position is not None]
        elif name.startswith(b"FT.") and not _deletes_documents(argv):
            if target_db is not None and self._selection.has_indexes:
                calls = [(target_db, argv)]
            elif target_db is not None:
                self._notify(f"the selection has no search indexes; skipped {command_line(argv)}")
        elif name != b"FLUSHDB" or target_db is not None:
            self._on_refused(argv, "it affects data outside the selection, or several shards at once")
        if calls:
            self.finish()
            with self._connector() as node:
                for position, call in calls:
                    try:
                        node("SELECT", str(position))
                        node(*call)
                        if self._watch is not None:
                            self._watch.record_keyless(position, call)
                    except RefusedError as error:
                        self._on_refused(argv, str(error))
            self.queue.commands += 1

    def _require_database(self, database: int) -> None:
        with self._connector() as node:
            select_database(node, database)
        self.databases.add(database)

    def _on_refused(self, argv: list[bytes], text: str) -> None:
        if is_already_done(argv, text):
            self._notify(f"warning: skipped {command_line(argv)}: {text}")
            return
        if self._selection.excluded_types and is_source_missing(argv, text):
            return
        self.failed_count += 1
        shown = " ".join(map(quoted, argv[:SHOWN_WORDS])) + (" …" if len(argv) > SHOWN_WORDS else "")
        if len(self.errors) < MAX_REPORTED_ERRORS:
            self.errors.append(f"{shown}: {text}")
        name = argv[0].upper().decode(errors="replace")
        if self.obstacles.add(Kind.COMMAND, name, f"{shown}: {text}") and self._watch is not None:
            self._notify(f"warning: cannot apply {shown}: {text}")  # a live import may run for days before its report

    def finish(self) -> None:
        """Wait until all queued changes are applied. Raises UserError."""
        for pipeline in self._pipelines:
            pipeline.send()
        for pipeline in self._pipelines:
            pipeline.wait()

    def close(self) -> None:
        """Delete the markers, and close the connections."""
        self.queue.close()
        for pipeline in self._pipelines:
            pipeline.close()
