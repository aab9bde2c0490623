"""The geometry of the charts and the slot map."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from redraft.cli.common import tables
from redraft.common.activity import Point
from redraft.http.plots import MAX_STEPS, charts, duration_axis, format_quantity, value_axis
from redraft.http.slot_map import slot_maps


@pytest.mark.parametrize("unit", ["", "B"])
def test_an_axis_covers_its_peak_with_distinct_labels(unit: str) -> None:
    for peak in (0, *(1.7**exponent for exponent in range(-40, 55))):
        axis = value_axis(peak, unit)
        assert axis.top >= peak
        assert 3 <= len({tick.label for tick in axis.ticks}) == len(axis.ticks) <= MAX_STEPS + 1


def test_sizes_have_the_decimal_units_of_the_command_line() -> None:
    for count in (999, 23_400, 23_400_000, 23_400_000_000):
        assert format_quantity(count, "B") == tables.size(count)
    assert [tick.label for tick in value_axis(90e6, "B").ticks] == ["0", "50 MB", "100 MB"]


def test_durations_have_a_logarithmic_axis() -> None:
    axis = duration_axis([3e-6, 0.05])
    assert [tick.label for tick in axis.ticks] == ["1 µs", "100 µs", "10 ms", "1 s"]
    assert [axis.position(seconds) for seconds in (1e-9, 1e-3, 1)] == [100, 50, 0]


def test_points_are_placed_by_time_and_gaps_stay_open() -> None:
    points = [Point(time_s, rate, *[None] * 4, 0, 0, 0, 0) for time_s, rate in ((3600, 0), (3610, 2000), (3720, 4000))]
    throughput, latency, *_ = charts(points, 0)[3:]
    assert throughput.lines == [("total", "4k", "M0.0,100.0h.01L8.3,50.0M100.0,0.0h.01")]
    assert throughput.times[::2] == [(0, "01:00:00"), (50, "01:01:00"), (100, "01:02:00")]
    assert latency.lines == [("p50", "-", ""), ("p99", "-", "")]


def test_a_sum_without_some_nodes_is_not_drawn_as_the_total() -> None:
    points = [Point(3600 + 10 * at, 2000, *[None] * 4, 0, 0, 0, 0, is_partial=at == 0) for at in range(2)]
    throughput, _, _, lag, *_ = charts(points, 0)[3:]
    assert throughput.lines == [("total", "2k", "M100.0,0.0h.01"), ("without some nodes", "-", "M91.7,0.0h.01")]
    assert [line.path for line in lag.lines] == ["M91.7,100.0h.01L100.0,100.0"]


def test_a_shard_is_drawn_over_each_of_its_ranges() -> None:
    split = SimpleNamespace(id=1, slots=((0, 4095), (12288, 16383)), size_bytes=4000, commands_per_second=None)
    middle = SimpleNamespace(id=2, slots=((4096, 12287),), size_bytes=1000, commands_per_second=8)
    size, load = slot_maps([split, middle, SimpleNamespace(slots=())])
    assert [bar.path for bar in size.bars] == [
        "M0.0,100V0.0H25.0V100zM75.0,100V0.0H100.0V100z",
        "M25.0,100V75.0H75.0V100z",
    ]
    assert (size.highest.shard, load.highest.shard, load.bars[0].value) == (split, middle, "unknown")
