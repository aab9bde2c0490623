"""LATENCY GRAPH matches redis-server's output for the same samples."""

from __future__ import annotations

from redraft.node.stats.latency import Event, Sample
from redraft.node.stats.latency_graph import COLUMNS, graph


def event(latencies: list[int], every_s: int = 1) -> Event:
    """An event with those samples, the last at second 0."""
    found = Event(worst_ms=max(latencies))
    for number, latency in enumerate(latencies):
        found.samples.append(Sample((number + 1 - len(latencies)) * every_s, latency))
    return found


def test_a_graph_is_drawn_as_redis_draws_it() -> None:
    assert graph("command", event([2, 3, 5, 6, 9, 12, 16, 20, 30]), 10) == (
        "command - high 30 ms, low 2 ms (all time high 30 ms)\n" + "-" * 80 + "\n"
        "        #\n"
        "      _o|\n"
        "    _o|||\n"
        "__oo|||||\n"
        "         \n"
        "111111111\n"
        "876543210\n"
        "sssssssss\n"
    )


def test_equal_samples_are_drawn_low_and_ages_have_units() -> None:
    lines = graph("tick", event([7, 7, 7], every_s=3600), 0).splitlines()
    assert lines[2:] == ["   ", "   ", "   ", "___", "   ", "210", "hhs"]


def test_more_samples_than_columns_take_several_rows() -> None:
    lines = graph("tick", event(list(range(1, COLUMNS + 11))), 0).splitlines()
    assert max(map(len, lines)) == COLUMNS
    assert "" in lines
