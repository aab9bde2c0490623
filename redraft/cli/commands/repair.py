"""`redraft repair DIR`: go on with what can be read of the damaged directory of a node that is alone in its cluster.

Exit status: 0 it is done, or there is nothing to do; 1 it cannot be done; 2 the command line is wrong, or it was not
confirmed; 3 a node is running there.
"""

from __future__ import annotations

import os
import shutil
import time
from pathlib import Path

from redraft.cli.common.offline import confirm, opened
from redraft.cli.common.parser import Parser
from redraft.errors import OLD_COPY, UserError, reason_of
from redraft.ids import GroupId
from redraft.keyspace.image_keys import key_of, slot_of
from redraft.keyspace.keyspace import KeyspaceMeta
from redraft.resp.quoting import quoted
from redraft.server.recovery.repair import Found, make_anew, members_of
from redraft.server.store.shard_storage import shard_groups
from redraft.storage.directory import OWN_NAMES, sync_directory
from redraft.storage.salvage import LostKeys
from redraft.storage.stopped import StoppedDirectory

CONFIRMATION = "repair"


def run(arguments: list[str]) -> int:
    """Run `redraft repair`; the exit status. Raises UserError, StorageError."""
    parser = Parser(
        prog="redraft repair",
        description="Make the damaged directory of a node that is alone in its cluster anew, of what can be read of "
        "it, and say what is lost. The old directory is kept beside the new one.",
        examples=("redraft repair redraft-data",),
    )
    parser.add_argument("dir", help="the node's data directory")
    parser.add_argument("--yes", action="store_true", help="do it without asking")
    options = parser.parse_args(arguments)
    if not options.dir:
        parser.error("the directory name is empty")
    path = Path(options.dir).resolve()
    with opened(str(path)) as directory:
        _require_startable(directory)
        new, scratch = path.with_name(path.name + ".repaired"), path.with_name(path.name + ".scratch")
        for left in (new, scratch):
            if left.exists():
                raise UserError(f"redraft: {left} is in the way, perhaps of a repair that was broken off: remove it")
        try:
            _require_alone(directory, scratch)
            shutil.rmtree(scratch, ignore_errors=True)
            found = make_anew(directory, new, scratch)
            if found.is_whole:
                print(f"nothing in {path} is damaged: start the node")
                return 0
            print(_report(directory, found), end="")
            confirm(CONFIRMATION, yes=options.yes)
            kept = path.with_name(f"{path.name}.damaged-{time.strftime('%Y%m%d-%H%M%S')}")
            _copy_access(path, new)
            _replace(path, new, kept)
            sync_directory(path.parent)
        except OSError as error:
            raise UserError(
                f"redraft: repairing {path} failed at {error.filename or path}: {reason_of(error)}"
            ) from error
        finally:
            for left in (new, scratch):
                shutil.rmtree(left, ignore_errors=True)
    print(f"{path} has what is left; the old directory is {kept}")
    if foreign := sorted(each.name for each in kept.iterdir() if not any(map(each.match, OWN_NAMES))):
        print(f"not part of the node's data, and left in the old directory: {', '.join(foreign)}")
    return 0


def _require_startable(directory: StoppedDirectory) -> None:
    """Raises UserError if a node would refuse the directory for a reason that a repair does not remove."""
    identity = directory.identity
    for applies, reason in (
        (identity.unfinished, "it is an incomplete restore. Delete it, and restore again"),
        (identity.removed, "its node was removed from the cluster. Start it with --rejoin, or see redraft recover"),
        (identity.outdated, OLD_COPY),
    ):
        if applies:
            raise UserError(f"redraft: {directory.path} cannot be repaired: {reason}")


def _copy_access(old: Path, new: Path) -> None:
    """Keep the mode and the owner, so that the service can use a directory that root repaired. Raises OSError."""
    shutil.copymode(old, new)
    if os.geteuid() == 0:
        log = (old / "log").stat()  # A volume's top directory often belongs to root.
        for path in (new, *new.rglob("*")):
            os.chown(path, log.st_uid, log.st_gid, follow_symlinks=False)


def _replace(path: Path, new: Path, kept: Path) -> None:
    """Put `new` in the place of `path`, which becomes `kept`. If that fails or is interrupted, `path` stays as it was:
    a node that finds nothing there starts without data. Raises UserError."""
    try:
        try:
            path.rename(kept)
            new.rename(path)
        finally:
            if not path.exists():
                kept.rename(path)
    except OSError as error:
        raise UserError(
            f"redraft: {path} cannot be replaced: {reason_of(error)}. Copy it to another place, and repair the copy"
        ) from error


def _require_alone(directory: StoppedDirectory, scratch: Path) -> None:
    """Raises UserError for a node that has, or may have, others beside it."""
    path, node = directory.path, directory.identity.node_id
    if any(map(directory.has_obsolete_log, shard_groups(directory.identity))):
        raise UserError(
            f"redraft: {path} was taking its data from another node, or leaving it to others: it is not alone."
            " Delete it, and join anew"
        )
    members = members_of(directory, scratch)
    if len(members) > 1:
        names = " ".join(map(str, sorted(members)))
        raise UserError(
            f"redraft: node {node} is one of the members {names}: it may not forget what it has acknowledged to them.\n"
            f"  The others have its data. Start a new node with --join, in an empty directory, and say\n"
            f"  redraft replace {node} NEW. If the majority is gone for good, see redraft recover."
        )


def _report(directory: StoppedDirectory, found: Found) -> str:
    lines = [f"node {directory.identity.node_id} of cluster {directory.identity.cluster_id}, {directory.path}"]
    lines += [f"damaged: {sentence}" for sentence in found.damage]
    lines += [
        f"damaged: the image of shard {group}: a start reads its keys from the log, so nothing of it is lost"
        for group in found.replayed
    ]
    for group, image in found.images.items():
        lines += [_lost_keys(group, image.keyspace, lost) for lost in image.lost_keys]
    for group, hole in found.lost_entries:
        which = f"entry {hole.first}" if hole.first == hole.last else f"entries {hole.first} to {hole.last}"
        lines.append(f"lost: group {group}'s {which}: {hole.reason}")
    lines += [
        f"kept: {image.keys} keys of shard {group} as of entry {image.applied_index}"
        for group, image in found.images.items()
        if group not in found.replayed
    ]
    lines += [
        f"kept: {count} entries of group {group}'s log, which ends with entry {last}"
        for group, (count, last) in found.entries.items()
    ]
    lines += ["", "What is kept behind a lost entry is executed on what is left without it."]
    if len(found.images) > 1:
        lines += [
            "Group 0 is the config table, and each other group is the shard of its number.",
            "An image may still have keys of slots that have moved away. They count here, but another shard has them.",
            "The node settles which shard owns which slots when it starts; a move that is under way is not resumed.",
        ]
    lines += ["The old directory stays beside the new one, as it is.", ""]
    return "\n".join(lines)


def _lost_keys(group: GroupId, keyspace: KeyspaceMeta, lost: LostKeys) -> str:
    databases, has_slots = keyspace.numbers(), keyspace.has_slots

    def named(key: bytes) -> str:
        database = databases.get(key[:4])
        name = quoted(key_of(key, has_slots=has_slots))
        return f"{name} of {'no database' if database is None else f'database {database}'}"

    def place(key: bytes) -> str:
        return f"{named(key)}, slot {slot_of(key)}," if has_slots else named(key)

    if lost.key:
        return f"lost: shard {group}'s key {named(lost.key)}: {lost.reason}"
    after = f"behind {place(lost.after)}" if lost.after else "from the first"
    before = f"before {place(lost.before)}" if lost.before else "to the last"
    return f"lost: shard {group}'s keys {after} and {before.removesuffix(',')}, as many as there were: {lost.reason}"
