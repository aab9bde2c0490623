"""The search area of GEOSEARCH BYPOLYGON. As in Valkey, edges are straight lines in longitude and latitude."""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import pairwise, product

from redraft.values.geohash import LATITUDE_MAX, Area, Cell, Position, Trigonometry, distance_m

_RADIANS = math.pi / 180.0


def _centroid(vertices: list[Position], trigonometry: Trigonometry) -> Position:
    """The direction of the sum of the vertices' unit vectors."""
    sin, cos, _, atan2 = trigonometry
    x = y = z = 0.0  # `sum` rounds differently from Python 3.12 on, and replicas must agree
    for longitude, latitude in vertices:
        scale = cos(latitude * _RADIANS)
        x += scale * cos(longitude * _RADIANS)
        y += scale * sin(longitude * _RADIANS)
        z += sin(latitude * _RADIANS)
    return atan2(y, x) / _RADIANS, atan2(z, math.sqrt(x * x + y * y)) / _RADIANS


class Polygon(Area):
    """An area whose distances are in metres from the centroid of its vertices."""

    def __init__(self, trigonometry: Trigonometry, vertices: list[Position]) -> None:
        super().__init__(trigonometry, _centroid(vertices, trigonometry), 1.0, None)
        self._edges = list(pairwise([vertices[-1], *vertices]))
        longitudes, latitudes = [x for x, _ in vertices], [y for _, y in vertices]
        self._box = min(longitudes), min(latitudes), max(longitudes), max(latitudes)

    def maybe_distance_m(self, position: Position) -> float | None:
        """A position is inside if an odd number of edges pass to its east."""
        x, y = position
        crossings = sum(
            x < (x0 - x1) * (y - y1) / (y0 - y1) + x1 for (x0, y0), (x1, y1) in self._edges if (y0 > y) != (y1 > y)
        )
        return distance_m(self.centre, position, self.trigonometry) if crossings % 2 else None

    def misses(self, cell: Cell) -> bool:
        """Whether a cell is outside the bounding box."""
        west, south, east, north = cell.bounds()
        return east < self._box[0] or north < self._box[1] or west > self._box[2] or south > self._box[3]

    def cells(self) -> Iterator[Cell]:
        """The cells that cover the polygon. The centroid of a very wide one may be far outside it, or off the map."""
        if self._box[2] - self._box[0] >= 180 or abs(self.centre[1]) >= LATITUDE_MAX:
            return iter(Cell(0, 0, 0).parts())
        return iter(dict.fromkeys(super().cells()))

    def _bounds(self) -> tuple[float, float, float, float]:
        return self._box

    def _outer_radius(self) -> float:
        corners = product(self._box[::2], self._box[1::2])
        return max(distance_m(self.centre, corner, self.trigonometry) for corner in corners)
