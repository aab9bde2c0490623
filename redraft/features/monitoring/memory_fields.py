"""The fields of INFO memory that are computed from other fields, for one process or for the sum of several."""

from __future__ import annotations

from typing import Any

DERIVED = ""
"""Reserves the position of a field that `derive_fields` fills in."""


def human(size: float) -> str:
    """Format a byte count as Redis does (util.c, bytesToHuman)."""
    if size < 1024:
        return f"{int(size)}B"
    for unit in "KMGT":
        size /= 1024
        if size < 1024 or unit == "T":
            break
    return f"{size:.2f}{unit}"


def hit_rate(hits: int, misses: int) -> float:
    """The fraction of lookups that needed no disk read; 1 before the first miss."""
    return hits / (hits + misses) if misses else 1.0


def derive_fields(fields: dict[str, Any]) -> dict[str, Any]:
    """Return the section with its ratios and human-readable sizes."""
    used = fields["used_memory"]
    # Redis's `used_memory` includes the server itself. Here only `allocator_allocated` does.
    fragmentation = f"{fields['used_memory_rss'] / (fields['allocator_allocated'] or 1):.2f}"
    return fields | {
        **{name: human(fields[name.removesuffix("_human")]) for name in fields if name.endswith("_human")},
        "used_memory_peak_perc": f"{100 * used / (fields['used_memory_peak'] or 1):.2f}%",
        "used_memory_dataset_perc": f"{100 * fields['used_memory_dataset'] / (used or 1):.2f}%",
        "allocator_frag_ratio": fragmentation,
        "mem_fragmentation_ratio": fragmentation,
        "value_cache_hit_rate": f"{hit_rate(fields['value_cache_hits'], fields['value_cache_misses']):.4f}",
    }
