"""The report of an import: the contents of the source, and the outcome."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from redraft.cli.common.tables import size
from redraft.cli.transfer.change_applier import MAX_REPORTED_ERRORS, ChangeApplier
from redraft.cli.transfer.early_expiry import SUSPECT, ExpiryWatch
from redraft.cli.transfer.file_source import FileSource
from redraft.cli.transfer.loader import Loader
from redraft.cli.transfer.rdb_source import SourceSummary
from redraft.cli.transfer.target_checks import EVICTED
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
        "functions": found.libraries,
        "hashes-with-timed-fields": found.timed_hashes,
        "unselected": found.unselected,
        "skipped-module-metadata": sorted(found.modules),
    }


def file_fields(saved: FileSource) -> dict[str, Any]:
    """The report fields that describe the source files."""
    left_out = sum(log.truncated_bytes for log in saved.logs)
    return snapshot_fields(saved.found) | {"commands": saved.commands, "left-out-bytes": left_out}


def loader_fields(loader: Loader) -> dict[str, Any]:
    """The report fields for the imported keys."""
    return {
        "brought": loader.keys, "kept": loader.kept, "refused": loader.refused, "errors": loader.errors,
        "seconds": round(loader.seconds, 1),
    }  # fmt: skip


def applier_fields(applier: ChangeApplier) -> dict[str, Any]:
    """The report fields for the replayed commands."""
    return {
        "executed": applier.commands, "undone": applier.failed_count, "undone-commands": applier.errors,
        "split-transactions": applier.split,
    }  # fmt: skip


def early_expiry_fields(watch: ExpiryWatch) -> dict[str, Any]:
    """The keys that may be wrong because they expired too early."""
    names = [f"{quoted(key)} in database {database}" for database, key in sorted(watch.suspects)[:MAX_REPORTED_ERRORS]]
    return {"expired-early": len(watch.suspects), "expired-early-keys": names}


def is_complete(report: dict[str, Any]) -> bool:
    """Whether the import did everything that was asked."""
    failures = ("refused", "undone", "earlier-failures", "evicted", "expired-early")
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
            yield f"  database {number}: {count:,} keys"
        kinds = ", ".join(f"{count:,} {kind}" for kind, count in report["types"].items())
        yield f"  {kinds or 'no keys'}; {report['expire']:,} with a TTL"
    if report["over"]:
        yield f"  {report['over']:,} expired keys skipped"
    if report["unselected"]:
        yield f"  {report['unselected']:,} keys are not selected"
    if report["skipped-module-metadata"]:
        yield f"  skipped module metadata: {', '.join(report['skipped-module-metadata'])}"
    if report["functions"]:
        yield f"  function libraries: {report['functions']}"
    if report["hashes-with-timed-fields"]:
        count = report["hashes-with-timed-fields"]
        yield f"  {count:,} hashes have field TTLs, which redraft does not support; these fields will not expire"
    if report.get("commands"):
        yield f"{source}: {report['commands']:,} commands"
    if report.get("left-out-bytes"):
        yield f"  its last {report['left-out-bytes']:,} bytes are skipped: incomplete command or transaction"
    if "brought" in report and report["written-by"]:
        rate = report["brought"] / max(report["seconds"], 0.1)
        yield f"imported {report['brought']:,} keys in {report['seconds']} s, {rate:,.0f} keys/s"
        if report["kept"]:
            yield f"{report['kept']:,} existing keys were kept"
        yield from _named(report["refused"], "keys were refused", report["errors"])
    if report.get("executed"):
        yield f"executed {report['executed']:,} commands"
        if report["split-transactions"]:
            yield f"{report['split-transactions']:,} changes spanned several shards and were not applied atomically"
    for number, (there, here) in report.get("compared", {}).items():
        yield f"database {number}: the source has {there:,} keys, the target {here:,}"
        if there > here and report.get("cut-over"):
            yield "  a paused source still counts keys that have expired"
    yield from _named(report.get("undone", 0), "commands failed", report.get("undone-commands", []))
    if report.get("expired-early"):
        yield f"{report['expired-early']:,} keys {SUSPECT}"
        yield from (f"  {name}" for name in report["expired-early-keys"])
    if report.get("earlier-failures"):
        yield f"{report['earlier-failures']:,} keys or commands failed before the import was resumed"
    if report.get("evicted"):
        yield EVICTED


def _named(count: int, what: str, errors: list[str]) -> Iterator[str]:
    if count:
        yield f"{count:,} {what}{', including' if count > len(errors) else ''}:"
        yield from (f"  {error}" for error in errors)
