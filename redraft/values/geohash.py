"""Geographic positions encoded as sorted set scores (Redis: geohash.c, geohash_helper.c).

A cell at step n results from bisecting longitude and latitude n times, and its hash interleaves the two bit strings,
longitude first. A position is stored as its 52-bit hash at step 26, which a double holds exactly. A coarser cell is a
contiguous score range, so a search reads the nine cells around the centre, at the finest step where they cover the
area.

Floating-point operations follow Redis's order, so that results agree at the edge of an area. The last bit of the
C library's sines depends on the machine, so a result that is stored needs those of `common.portable_math`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import NamedTuple

from redraft.common import portable_math

EARTH_RADIUS_M = 6372797.560856
MERCATOR_MAX_M = 20037726.37
LONGITUDE_MAX = 180.0
LATITUDE_MAX = 85.05112878
"""The latitude limit of Web Mercator."""
FINEST_STEP = 26

_TOP_BIT = 1 << 63
_FINEST = float(1 << FINEST_STEP)
ROUNDING = 1.0 + 1e-9
"""Safety factor for rounding errors. A distance that exceeds the limit by this factor needs no exact check."""
_MAX_NATIVE_ERROR = 1e-6
"""Relative to a distance. Between opposite points, the last bit of a sine changes it by 1e-8."""
_RADIANS = math.pi / 180.0
_ALPHABET = "0123456789bcdefghjkmnpqrstuvwxyz"
_SPREAD = [sum((byte >> bit & 1) << (2 * bit) for bit in range(8)) for byte in range(256)]
"""The bits of a byte, each followed by a zero."""

Position = tuple[float, float]
"""(longitude, latitude), in degrees."""


class Trigonometry(NamedTuple):
    """An implementation of the trigonometric functions."""

    sin: Callable[[float], float]
    cos: Callable[[float], float]
    asin: Callable[[float], float]
    atan2: Callable[[float, float], float]


NATIVE = Trigonometry(math.sin, math.cos, math.asin, math.atan2)
"""Fast, and what Redis uses on this machine."""
PORTABLE = Trigonometry(portable_math.sin, portable_math.cos, portable_math.asin, portable_math.atan2)


class Cell(NamedTuple):
    """A cell by its column and row at a step; both count from the south-west."""

    column: int
    row: int
    step: int

    def bounds(self) -> tuple[float, float, float, float]:
        """West, south, east, north, in degrees."""
        scale = float(1 << self.step)
        wide, high = 2 * LONGITUDE_MAX, 2 * LATITUDE_MAX
        return (
            -LONGITUDE_MAX + (self.column / scale) * wide,
            -LATITUDE_MAX + (self.row / scale) * high,
            -LONGITUDE_MAX + ((self.column + 1) / scale) * wide,
            -LATITUDE_MAX + ((self.row + 1) / scale) * high,
        )

    def scores(self) -> range:
        """The scores of all positions in the cell."""
        bits = _interleaved(self.row, self.column)
        shift = 52 - 2 * self.step
        return range(bits << shift, (bits + 1) << shift)

    def parts(self) -> list[Cell]:
        """The four child cells, in score order."""
        column, row, step = self.column * 2, self.row * 2, self.step + 1
        return [Cell(column + east, row + north, step) for east in (0, 1) for north in (0, 1)]

    def moved(self, columns: int, rows: int) -> Cell:
        """The cell at an offset to the east and north, wrapping around the edges."""
        mask = (1 << self.step) - 1
        column = self.column + columns & mask if columns else self.column  # 180° is one beyond the last column
        row = self.row + rows & mask if rows else self.row
        return Cell(column, row, self.step)


def _interleaved(even: int, odd: int) -> int:
    """Interleave two numbers into the even and odd bit positions."""
    bits = 0
    for shift in (0, 8, 16, 24):
        bits |= (_SPREAD[even >> shift & 255] | _SPREAD[odd >> shift & 255] << 1) << (2 * shift)
    return bits


@cache
def _even_bits() -> bytes:
    """A lookup table that extracts the even bits of a 16-bit number."""
    of_byte = [sum((byte >> 2 * bit & 1) << bit for bit in range(4)) for byte in range(256)]
    return bytes(high << 4 | low for high in of_byte for low in of_byte)


def cell_of(position: Position, step: int, latitude_max: float = LATITUDE_MAX) -> Cell:
    """The cell at a step that holds a position."""
    longitude, latitude = position
    column = (longitude + LONGITUDE_MAX) / (LONGITUDE_MAX - -LONGITUDE_MAX)
    row = (latitude + latitude_max) / (latitude_max - -latitude_max)
    return Cell(int(column * (1 << step)) & 0xFFFFFFFF, int(row * (1 << step)) & 0xFFFFFFFF, step)


def score_of(position: Position) -> int:
    """The score of a position: its hash at the finest step."""
    cell = cell_of(position, FINEST_STEP)
    return _interleaved(cell.row, cell.column)


def position_of(score: float) -> Position:
    """Decode a score to the centre of its cell. Helpers are inlined because a search calls this thousands of times."""
    bits = int(score) if 0 <= score < _TOP_BIT else _bits_of(score)
    even = _even_bits()
    row = even[bits & 65535] | even[bits >> 16 & 65535] << 8 | even[bits >> 32 & 65535] << 16 | even[bits >> 48] << 24
    bits >>= 1
    column = (
        even[bits & 65535] | even[bits >> 16 & 65535] << 8 | even[bits >> 32 & 65535] << 16 | even[bits >> 48] << 24
    )
    west, east = -LONGITUDE_MAX + column / _FINEST * 360.0, -LONGITUDE_MAX + (column + 1) / _FINEST * 360.0
    south = -LATITUDE_MAX + row / _FINEST * (2 * LATITUDE_MAX)
    north = -LATITUDE_MAX + (row + 1) / _FINEST * (2 * LATITUDE_MAX)
    longitude, latitude = (west + east) / 2, (south + north) / 2
    if not (-LONGITUDE_MAX <= longitude <= LONGITUDE_MAX and -LATITUDE_MAX <= latitude <= LATITUDE_MAX):
        longitude = min(max(longitude, -LONGITUDE_MAX), LONGITUDE_MAX)
        latitude = min(max(latitude, -LATITUDE_MAX), LATITUDE_MAX)
    return longitude, latitude


def _bits_of(score: float) -> int:
    """Convert any score, even an invalid geohash, to 64 bits the way Redis's C cast does on x86-64."""
    if score < _TOP_BIT:
        return int(score) & (2 * _TOP_BIT - 1) if score >= -_TOP_BIT else _TOP_BIT
    return int(score) if score < 2 * _TOP_BIT else 0


def text_of(position: Position) -> bytes:
    """The standard 11-character geohash. The last character is always 0, because only 52 bits are stored."""
    cell = cell_of(position, FINEST_STEP, 90.0)
    bits = _interleaved(cell.row, cell.column)
    return "".join([_ALPHABET[bits >> (52 - 5 * index) & 31] for index in range(1, 11)]).encode() + b"0"


def distance_m(first: Position, second: Position, trigonometry: Trigonometry) -> float:
    """Metres along a great circle (haversine)."""
    v = trigonometry.sin((second[0] * _RADIANS - first[0] * _RADIANS) / 2)
    if v == 0.0:
        return _latitude_distance_m(first[1], second[1])
    first_radians, second_radians = first[1] * _RADIANS, second[1] * _RADIANS
    u = trigonometry.sin((second_radians - first_radians) / 2)
    a = u * u + trigonometry.cos(first_radians) * trigonometry.cos(second_radians) * v * v
    return 2.0 * EARTH_RADIUS_M * trigonometry.asin(min(1.0, math.sqrt(a)))


def is_within(first: Position, second: Position, max_m: float) -> bool:
    """Whether the portable distance is at most `max_m`. The native one decides unless it is too close to tell."""
    distance = distance_m(first, second, NATIVE)
    if abs(distance - max_m) <= distance * _MAX_NATIVE_ERROR:
        distance = distance_m(first, second, PORTABLE)
    return distance <= max_m


def _latitude_distance_m(first: float, second: float) -> float:
    return EARTH_RADIUS_M * abs(second * _RADIANS - first * _RADIANS)


def _min_cosine(south: float, north: float, trigonometry: Trigonometry) -> float:
    """The minimum cosine over a cell's latitudes, clamped because a cell at the map's edge extends past the pole."""
    return trigonometry.cos(min(max(abs(south), abs(north)), 90.0) * _RADIANS)


class Area:
    """A search area: a circle or box around a centre."""

    def __init__(
        self,
        trigonometry: Trigonometry,
        centre: Position,
        unit_m: float,
        radius: float | None,
        width: float = 0,
        height: float = 0,
    ) -> None:
        self.trigonometry = trigonometry
        self.centre = centre
        self.unit_m = unit_m
        self._radius = radius
        self._width = width
        self._height = height

    def maybe_distance_m(self, position: Position) -> float | None:
        """How far a position is from the centre; None when it lies outside."""
        centre = self.centre
        if self._radius is not None:
            distance = distance_m(centre, position, self.trigonometry)
            return distance if distance <= self._radius * self.unit_m else None
        if _latitude_distance_m(position[1], centre[1]) > self._height * self.unit_m / 2:
            return None
        if distance_m(position, (centre[0], position[1]), self.trigonometry) > self._width * self.unit_m / 2:
            return None
        return distance_m(centre, position, self.trigonometry)

    def min_m(self, cell: Cell) -> float:
        """A lower bound, up to rounding, of the distance from the centre to any position in a cell."""
        west, south, east, north = cell.bounds()
        longitude, latitude = self.centre
        u = self.trigonometry.sin(max(south - latitude, latitude - north, 0.0) * _RADIANS / 2)
        if west <= longitude <= east:
            return 2.0 * EARTH_RADIUS_M * self.trigonometry.asin(u)
        # Use the cell's nearest meridian, at the latitude where meridians are closest together.
        v = self.trigonometry.sin(_degrees_to_edge(west, east, longitude) * _RADIANS / 2)
        cosine = self.trigonometry.cos(latitude * _RADIANS) * _min_cosine(south, north, self.trigonometry)
        return 2.0 * EARTH_RADIUS_M * self.trigonometry.asin(min(1.0, math.sqrt(u * u + cosine * v * v)))

    def misses(self, cell: Cell) -> bool:
        """Whether a cell is certainly outside the area. For a few cells that are outside it answers False."""
        if self._radius is not None:
            return self.min_m(cell) > self._radius * self.unit_m * ROUNDING
        west, south, east, north = cell.bounds()
        longitude, latitude = self.centre
        offset = max(south - latitude, latitude - north, 0.0)
        if offset * _RADIANS * EARTH_RADIUS_M > self._height / 2 * self.unit_m * ROUNDING:
            return True
        if west <= longitude <= east:
            return False
        cosine = _min_cosine(south, north, self.trigonometry)
        v = self.trigonometry.sin(_degrees_to_edge(west, east, longitude) * _RADIANS / 2)
        nearest_m = 2.0 * EARTH_RADIUS_M * self.trigonometry.asin(min(1.0, cosine * v))
        return nearest_m > self._width / 2 * self.unit_m * ROUNDING

    def inside(self, pairs: Iterable[tuple[float, bytes]]) -> Iterator[tuple[float, float, bytes, Position]]:
        """Yield (distance in metres, score, member, position) for each (score, member) inside the area."""
        radius = self._radius
        if radius is None:
            for score, member in pairs:
                position = position_of(score)
                distance = self.maybe_distance_m(position)
                if distance is not None:
                    yield distance, score, member, position
            return
        # `distance_m` inlined, with loop invariants hoisted.
        max_m = radius * self.unit_m
        longitude, latitude = self.centre
        longitude_radians, latitude_radians = longitude * _RADIANS, latitude * _RADIANS
        (sin, cos, asin, _), sqrt = self.trigonometry, math.sqrt
        cosine = cos(latitude_radians)
        max_latitude = max_m / EARTH_RADIUS_M * ROUNDING
        for score, member in pairs:
            position = position_of(score)
            other_radians = position[1] * _RADIANS
            if abs(other_radians - latitude_radians) > max_latitude:
                continue
            v = sin((position[0] * _RADIANS - longitude_radians) / 2)
            if v == 0.0:
                distance = EARTH_RADIUS_M * abs(other_radians - latitude_radians)
            else:
                u = sin((other_radians - latitude_radians) / 2)
                root = sqrt(u * u + cosine * cos(other_radians) * v * v)
                distance = 2.0 * EARTH_RADIUS_M * asin(root if root < 1.0 else 1.0)
            if distance <= max_m:
                yield distance, score, member, position

    def cells(self) -> Iterator[Cell]:
        """The cells that cover the area, in the order in which Redis searches them."""
        west, south, east, north = self._bounds()
        step = _estimate_step(self._outer_radius() * self.unit_m, self.centre[1])
        middle = cell_of(self.centre, step)
        if step > 1 and (
            middle.moved(0, 1).bounds()[3] < north
            or middle.moved(0, -1).bounds()[1] > south
            or middle.moved(1, 0).bounds()[2] < east
            or middle.moved(-1, 0).bounds()[0] > west
        ):
            step -= 1
            middle = cell_of(self.centre, step)
        around = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)]
        if step >= 2:
            middle_west, middle_south, middle_east, middle_north = middle.bounds()
            around = [
                (columns, rows)
                for columns, rows in around
                if not (
                    (rows < 0 and middle_south < south)
                    or (rows > 0 and middle_north > north)
                    or (columns < 0 and middle_west < west)
                    or (columns > 0 and middle_east > east)
                )
            ]
        last = None
        for columns, rows in around:
            cell = middle.moved(columns, rows)
            if cell != last:  # with few cells two neighbours may be the same one
                yield cell
            if (columns, rows) != (0, 0):
                last = cell

    def _outer_radius(self) -> float:
        """The distance from the centre to the farthest corner, in the area's unit."""
        if self._radius is not None:
            return self._radius
        return math.sqrt((self._width / 2) * (self._width / 2) + (self._height / 2) * (self._height / 2))

    def _bounds(self) -> tuple[float, float, float, float]:
        """West, south, east, north of a box around the area, in degrees."""
        longitude, latitude = self.centre
        if self._radius is None:
            height, width = self.unit_m * (self._height / 2), self.unit_m * (self._width / 2)
        else:
            height = width = self.unit_m * self._radius
        high = height / EARTH_RADIUS_M / _RADIANS
        wide_top = width / EARTH_RADIUS_M / self._cos((latitude + high) * _RADIANS) / _RADIANS
        wide_bottom = width / EARTH_RADIUS_M / self._cos((latitude - high) * _RADIANS) / _RADIANS
        wide = wide_bottom if latitude < 0 else wide_top
        return longitude - wide, latitude - high, longitude + wide, latitude + high

    def _cos(self, angle: float) -> float:
        return self.trigonometry.cos(angle) if math.isfinite(angle) else math.nan


def _degrees_to_edge(west: float, east: float, longitude: float) -> float:
    """Degrees to the nearer of two meridians, either way round."""
    to_west, to_east = abs(west - longitude), abs(east - longitude)
    return min(to_west, to_east, 360.0 - to_west, 360.0 - to_east)


def _estimate_step(radius_m: float, latitude: float) -> int:
    """Estimate the step at which nine cells cover a radius (geohashEstimateStepsByRadius)."""
    if radius_m == 0:
        return FINEST_STEP
    step = 1
    while radius_m < MERCATOR_MAX_M:
        radius_m *= 2
        step += 1
    step -= 2
    if abs(latitude) > 66:
        step -= 2 if abs(latitude) > 80 else 1
    return min(max(step, 1), FINEST_STEP)
