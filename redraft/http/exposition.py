"""`/metrics` in Prometheus text format 0.0.4, or OpenMetrics 1.0 if the client accepts it.

prometheus_client would block the node for 100 ms with a thousand shards; this formatter takes about 10 ms and yields in
between. The tests validate its output with that library's parsers.
"""

from __future__ import annotations

from collections.abc import Iterator

from starlette.requests import Request
from starlette.responses import Response

from redraft.common.metric import COUNTER, Family, Histogram
from redraft.http.view import NodeView

TEXT = "text/plain; version=0.0.4; charset=utf-8"
OPEN_METRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"
_ESCAPES = str.maketrans({"\\": r"\\", "\n": r"\n", '"': r"\""})


class Metrics:
    """The request handler for `/metrics`."""

    def __init__(self, node: NodeView) -> None:
        self._node = node

    async def metrics(self, request: Request) -> Response:
        """Answer with the current values of all metrics."""
        open_metrics = "application/openmetrics-text" in request.headers.get("accept", "")
        parts, labels = [], Labels()
        for family in self._node.scrape():
            if family is not None:
                parts.append(shown(family, labels, open_metrics=open_metrics))
            await self._node.yield_to_loop()
        if open_metrics:
            parts.append("# EOF\n")
        return Response(
            "".join(parts), media_type=None, headers={"content-type": OPEN_METRICS if open_metrics else TEXT}
        )


class Labels(dict[tuple[str, ...], str]):
    """A cache of formatted labels, keyed by their names and then their values: many metrics have the labels of the same
    thousand shards."""

    def __missing__(self, key: tuple[str, ...]) -> str:
        names, values = key[: len(key) // 2], key[len(key) // 2 :]
        pairs = zip(names, values, strict=True)
        shown = self[key] = ",".join(f'{name}="{value.translate(_ESCAPES)}"' for name, value in pairs)
        return shown


def shown(family: Family, texts: Labels, *, open_metrics: bool) -> str:
    """Format a metric family as Prometheus text or OpenMetrics."""
    name, kind, text, labels = family.metric
    title = name.removesuffix("_total") if open_metrics and kind == COUNTER else name
    lines = [f"# HELP {title} {text.translate(_ESCAPES) if open_metrics else text}\n# TYPE {title} {kind}\n"]
    for values, value in family.samples:
        inner = texts[labels + values]
        if isinstance(value, Histogram):
            lines += _histogram(name, inner, value)
        else:
            # Adding 0 turns a bool into 1 or 0.
            lines.append(f"{name}{{{inner}}} {value + 0!r}\n" if labels else f"{name} {value + 0!r}\n")
    return "".join(lines)


def _histogram(name: str, inner: str, value: Histogram) -> Iterator[str]:
    before = f"{inner}," if inner else ""
    for seconds, count in value.buckets:
        yield f'{name}_bucket{{{before}le="{seconds!r}"}} {count}\n'
    yield f'{name}_bucket{{{before}le="+Inf"}} {value.calls}\n'
    labels = f"{{{inner}}}" if inner else ""
    yield f"{name}_sum{labels} {value.total_seconds!r}\n"
    yield f"{name}_count{labels} {value.calls}\n"
