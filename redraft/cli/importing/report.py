"""The report of an import: the contents of the source, and the outcome."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any

from redraft.cli.common.tables import size
from redraft.cli.importing.change_applier import MAX_REPORTED_ERRORS, ChangeApplier
from redraft.cli.importing.early_expiry import SUSPECT, ExpiryWatch
from redraft.cli.importing.file_source import FileSource
from redraft.cli.importing.loader import Loader
from redraft.cli.importing.obstacles import Kind, Obstacle, exclusion_advice
from redraft.cli.importing.rdb_source import SourceSummary
from redraft.cli.importing.target_checks import EVICTED
from redraft.common.plural import counted
from redraft.rdb.formats import Feature
from redraft.resp.quoting import quoted


def snapshot_fields(found: SourceSummary) -> dict[str, Any]:
    """The report fields that describe a snapshot."""
    return {
        "written-by": found.written_by,
        "bytes": found.size_bytes,
        "checksum": "right" if found.has_checksum else "none",
        "keys": found.keys.total(),
        "databases": {str(number): count for number, count in sorted(found.keys.items())},
        "types": dict(sorted(found.kinds.items())),
        "expire": found.expire,
        "over": found.expired,
        "empty": found.empty,
        "functions": found.libraries,
        "hashes-with-timed-fields": found.timed_hashes,
        "unselected": found.unselected,
        "skipped-module-metadata": sorted(found.modules),
        "lost": len(found.lost),
        "lost-keys": _key_names(found.lost),
    }


def file_fields(saved: FileSource) -> dict[str, Any]:
    """The report fields that describe the source files."""
    left_out = sum(log.truncated_bytes for log in saved.logs)
    fields = {"commands": saved.commands, "left-out-bytes": left_out, "trailing-bytes": saved.trailing_bytes}
    return snapshot_fields(saved.found) | fields


def loader_fields(loader: Loader) -> dict[str, Any]:
    """The report fields for the imported keys."""
    return {
        "brought": loader.keys, "kept": loader.kept, "refused": loader.refused + len(loader.indexes.errors),
        "errors": loader.indexes.errors + loader.errors, "index-errors": loader.indexes.errors,
        "seconds": round(loader.seconds, 1), "drops-field-ttls": Feature.FIELD_TTLS not in loader.features,
        "created-indexes": list(map(quoted, loader.indexes.created)),
    }  # fmt: skip


def applier_fields(applier: ChangeApplier) -> dict[str, Any]:
    """The report fields for the replayed commands."""
    return {
        "executed": applier.queue.commands, "undone": applier.failed_count, "undone-commands": applier.errors,
        "undone-by-name": {each.subject: each.count for each in applier.obstacles},
        "split-transactions": applier.queue.split, **({"warnings": applier.warnings} if applier.warnings else {}),
    }  # fmt: skip


def early_expiry_fields(watch: ExpiryWatch) -> dict[str, Any]:
    """The keys that may be wrong because they expired too early."""
    return {"expired-early": len(watch.suspects), "expired-early-keys": _key_names(watch.suspects)}


def _key_names(keys: Iterable[tuple[int, bytes]]) -> list[str]:
    return [f"{quoted(key)} in database {database}" for database, key in sorted(keys)[:MAX_REPORTED_ERRORS]]


def is_complete(report: dict[str, Any]) -> bool:
    """Whether the import did everything that was asked."""
    failures = ("refused", "undone", "earlier-failures", "evicted", "expired-early", "lost", "obstacles")
    return not any(map(report.get, failures)) and report.get("cut-over", True)


def print_report(report: dict[str, Any], *, as_json: bool) -> None:
    """Print a report as text or JSON."""
    print(json.dumps(report) if as_json else "\n".join(_lines(report)))


def _lines(report: dict[str, Any]) -> Iterator[str]:
    source = report["source"]
    if report["written-by"]:
        file = f", {size(report['bytes'])}, checksum {report['checksum']}" if report["bytes"] else ""
        yield f"{source}: {report['written-by']}{file}"
        for number, count in report["databases"].items():
            yield f"  database {number}: {counted(count, 'key')}"
        kinds = ", ".join(f"{count:,} {kind}" for kind, count in report["types"].items())
        yield f"  {kinds or 'no keys'}; {report['expire']:,} with a TTL"
    if report["over"]:
        yield f"  {counted(report['over'], 'expired key')} skipped"
    if report["unselected"]:
        yield f"  {counted(report['unselected'], 'key is', 'keys are')} not selected"
    if report["skipped-module-metadata"]:
        yield f"  skipped module metadata: {', '.join(report['skipped-module-metadata'])}"
    if report["functions"]:
        yield f"  function libraries: {report['functions']}"
    if report["hashes-with-timed-fields"]:
        hashes_have = counted(report["hashes-with-timed-fields"], "hash has", "hashes have")
        dropped = ", which are dropped; these fields will not expire" if report.get("drops-field-ttls") else ""
        yield f"  {hashes_have} field TTLs{dropped}"
    if empty := report.get("empty"):
        yield f"  {counted(empty, 'empty collection')} skipped, as in Redis"
    if trailing := report.get("trailing-bytes"):
        yield f"  {counted(trailing, 'byte')} after the RDB data ignored, as in Redis"
    if report.get("commands"):
        yield f"{source}: {counted(report['commands'], 'command')}"
    if skipped := report.get("left-out-bytes"):
        yield f"  its last {counted(skipped, 'byte is', 'bytes are')} skipped: incomplete command or transaction"
    if "brought" in report and report["written-by"]:
        rate = report["brought"] / max(report["seconds"], 0.1)
        yield f"imported {counted(report['brought'], 'key')} in {report['seconds']} s, {rate:,.0f} keys/s"
        if report.get("created-indexes"):
            yield f"created search indexes: {', '.join(report['created-indexes'])}"
        if report["kept"]:
            yield f"{counted(report['kept'], 'existing key was', 'existing keys were')} kept"
        count = len(left := report.get("index-errors", []))
        yield from _named(
            count, "search index or feature was left out", "search indexes or features were left out", left
        )
        yield from _named(report["refused"] - count, "key was refused", "keys were refused", report["errors"][count:])
    lost = "lost to corruption at the source"
    yield from _named(report["lost"], f"value was {lost}", f"values were {lost}", report["lost-keys"])
    if report.get("executed"):
        yield f"executed {counted(report['executed'], 'command')}"
        if split := report["split-transactions"]:
            changes = counted(split, "change spanned several shards and was", "changes spanned several shards and were")
            yield f"{changes} not applied atomically"
    for number, (there, here) in report.get("compared", {}).items():
        yield f"database {number}: the source has {counted(there, 'key')}, the target {here:,}"
        if there > here and report.get("cut-over"):
            yield "  a paused source still counts keys that have expired"
    yield from _named(report.get("undone", 0), "command failed", "commands failed", report.get("undone-commands", []))
    if report.get("undone", 0) > MAX_REPORTED_ERRORS:
        yield f"  in all: {', '.join(f'{count:,} {name}' for name, count in report['undone-by-name'].items())}"
    if report.get("expired-early"):
        yield f"{counted(report['expired-early'], 'key')} {SUSPECT}"
        yield from (f"  {name}" for name in report["expired-early-keys"])
    if failures := report.get("earlier-failures"):
        yield f"{counted(failures, 'key or command', 'keys or commands')} failed before the import was resumed"
    if report.get("evicted"):
        yield EVICTED
    if differences := report.get("differences"):
        yield f"check before switching clients: {', '.join(each['subject'] for each in differences)}"
    if "obstacles" in report:
        yield from _dry_run_lines([Obstacle(**each) for each in report["obstacles"]], report["target-checked"])


def _dry_run_lines(obstacles: list[Obstacle], is_target_checked: bool) -> Iterator[str]:
    unchecked = "" if is_target_checked else " without a target (name a running one with -a)"
    yield f"dry run{unchecked}: {counted(len(obstacles), 'obstacle') + ':' if obstacles else 'no obstacles'}"
    yield from (f"  {each}" for each in obstacles)
    if type_names := [each.subject for each in obstacles if each.kind is Kind.TYPE]:
        yield f"Keys of unsupported types stop an import; {exclusion_advice(type_names)}"


def _named(count: int, singular: str, plural: str, errors: list[str]) -> Iterator[str]:
    if count:
        yield f"{counted(count, singular, plural)}{', including' if count > len(errors) else ''}:"
        yield from (f"  {error}" for error in errors)
