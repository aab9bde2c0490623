"""Estimates quantiles and ranks from the centroids of a t-digest, by the interpolation that its authors describe.

Half of a centroid's weight counts as below its mean, and half as above. A centroid of weight 1 is an exact observation,
so nothing is interpolated within its weight. The minimum and the maximum are exact too.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from itertools import accumulate

from redraft.datatypes.probabilistic.t_digest import MAX_WEIGHT, TDigest


class Distribution:
    """The observations of a digest that is not empty."""

    def __init__(self, digest: TDigest) -> None:
        self.minimum, self.maximum, self.total = digest.header.minimum, digest.header.maximum, digest.header.weight
        centroids = digest.centroids()
        self._means, self._weights = [mean for mean, _ in centroids], [weight for _, weight in centroids]
        self._starts = list(accumulate(self._weights, initial=0.0))
        """The weight before each centroid."""
        self._centers = [start + weight / 2 for start, weight in zip(self._starts, self._weights, strict=False)]
        """The weight below each mean."""

    def quantile(self, fraction: float) -> float:
        """The value below which a fraction of the observations lie."""
        means, weights, centers = self._means, self._weights, self._centers
        index = fraction * self.total
        if len(means) == 1:
            return means[0]
        if index < 1:
            return self.minimum
        if index < centers[0]:
            return _between(self.minimum, centers[0] - index, means[0], index - 1)
        if index > self.total - 1:
            return self.maximum
        if index >= centers[-1]:
            return _between(means[-1], self.total - 1 - index, self.maximum, index - centers[-1])
        right = bisect_right(centers, index)
        left = right - 1
        beyond_left = index - centers[left] - _exact_half(weights[left])
        before_right = centers[right] - index - _exact_half(weights[right])
        if beyond_left < 0:
            return means[left]
        if before_right <= 0:
            return means[right]
        return _between(means[left], before_right, means[right], beyond_left)

    def fraction_below(self, value: float) -> float:
        """The fraction of the observations that are below a value, plus half of those that equal it."""
        if not self.minimum <= value <= self.maximum:
            return float(value > self.maximum)
        return self._weight_below(value) / self.total

    def _weight_below(self, value: float) -> float:
        means, weights, centers = self._means, self._weights, self._centers
        first, end = bisect_left(means, value), bisect_right(means, value)
        if first < end:
            return (self._starts[first] + self._starts[end]) / 2
        if value in (self.minimum, self.maximum):
            return 0.5 if value == self.minimum else self.total - 0.5
        if first == 0:
            return _interpolated(value, self.minimum, means[0], 1, max(0, centers[0] - 1))
        if first == len(means):
            return _interpolated(value, means[-1], self.maximum, centers[-1], max(0, self.total - 1 - centers[-1]))
        low = centers[first - 1] + _exact_half(weights[first - 1])
        high = centers[first] - _exact_half(weights[first])
        return _interpolated(value, means[first - 1], means[first], low, high - low)

    def trimmed_mean(self, low: float, high: float) -> float:
        """The mean of the observations between two quantiles."""
        first, end = math.floor(self.total * low), math.ceil(self.total * high)
        if first == end:  # the products are rounded, and so may be equal
            return self.quantile(low)
        scale = 1.0 if math.isfinite(max(-self.minimum, self.maximum) * self.total) else 0.5 / MAX_WEIGHT
        total = 0.0
        for mean, weight, start in zip(self._means, self._weights, self._starts, strict=False):
            total += mean * scale * max(0.0, min(start + weight, end) - max(start, first))
        return total / (end - first) / scale


def _exact_half(weight: float) -> float:
    """The weight on either side of a mean that is known to be at that mean."""
    return 0.5 if weight == 1 else 0.0


def _between(low: float, low_weight: float, high: float, high_weight: float) -> float:
    """The weighted average of two values."""
    if not (weight := low_weight + high_weight):
        return high
    if not math.isfinite(average := (low * low_weight + high * high_weight) / weight):
        average = low * (low_weight / weight) + high * (high_weight / weight)
    return max(low, min(average, high))


def _interpolated(value: float, low: float, high: float, base: float, span: float) -> float:
    """From `base` for the value `low`, to `base + span` for the value `high`."""
    if math.isinf(high - low):
        value, low, high = value / 2, low / 2, high / 2
    return base + span * ((value - low) / (high - low))
