"""A network coordinate: the distance between two of them estimates the round-trip time.

A coordinate is a point in a space of eight dimensions plus a height (the delay of the node's own
access link), all in seconds. Source: Dabek et al., "Vivaldi", SIGCOMM 2004, with the height and
adjustment terms.
"""

import math

import msgspec

DIMENSIONS = 8
ERROR_MAX = 1.5
HEIGHT_MIN = 1e-5


class Coordinate(msgspec.Struct, frozen=True):
    """A node's position. The default is the start value: the origin, with the highest error."""

    vec: tuple[float, ...] = (0.0,) * DIMENSIONS
    error: float = ERROR_MAX
    adjustment: float = 0.0
    height: float = HEIGHT_MIN

    @property
    def is_valid(self) -> bool:
        """Whether it has eight dimensions and all numbers are finite."""
        numbers = (*self.vec, self.error, self.adjustment, self.height)
        return len(self.vec) == DIMENSIONS and all(math.isfinite(number) for number in numbers)

    def raw_distance(self, other: Coordinate) -> float:
        """Round-trip time in seconds, without the adjustments."""
        return math.dist(self.vec, other.vec) + self.height + other.height

    def distance(self, other: Coordinate) -> float:
        """Expected round-trip time between the two, in seconds.

        The adjustments correct the average error of the model. They can make a short distance
        negative; then the distance without them is returned.
        """
        raw = self.raw_distance(other)
        adjusted = raw + self.adjustment + other.adjustment
        return adjusted if adjusted > 0.0 else raw
