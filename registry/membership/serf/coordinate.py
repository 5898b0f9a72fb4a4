"""Network coordinates: estimate the round-trip time between any two nodes from a few measurements.

Each node has a point in an eight-dimensional space plus a *height*. The distance between two points
is the expected round-trip time in seconds. The model is springs: each measured time is a spring of
that length between two nodes, and moves both a little towards its rest position. The height is the
latency from a node to the core of the network, which is part of every path.

Special cases. A new node must not disturb settled ones, so each move is weighted by how much less
certain the node is than the other. Single measurements have outliers, so the median of three per
node is used. All nodes together could drift or rotate without any change of distances, so a weak
pull to the origin holds them. An *adjustment*, averaged over 20 measurements, corrects errors that
the space cannot express.

Source: Dabek et al., "Vivaldi: A Decentralized Network Coordinate System", 2004; Ledlie et al.,
"Network Coordinates in the Wild", 2007 (latency filter, gravity); Lee et al., "On Suitability of
Euclidean Embedding for Host-based Network Coordinate Systems", 2009 (adjustment); gossip.md, 9.
"""

import math
import random
from collections import deque
from collections.abc import Iterable, Sequence

import msgspec

from registry.values.coordinates import DIMENSIONS, ERROR_MAX, HEIGHT_MIN, Coordinate

_ERROR_WEIGHT = 0.25
_POSITION_WEIGHT = 0.25
_ADJUSTMENT_WINDOW = 20
_LATENCY_FILTER_SIZE = 3
_GRAVITY_RHO = 150.0
_ZERO = 1e-6
RTT_MAX_S = 10.0


_ORIGIN = Coordinate()


class CoordinateClient:
    """This node's coordinate, and the last coordinate of every other node.

    Not thread-safe. `rng` gives a direction if two nodes are at the same point.
    """

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._own = Coordinate()
        self._peers: dict[str, Coordinate] = {}
        self._latencies: dict[str, deque[float]] = {}
        self._adjustments: deque[float] = deque(maxlen=_ADJUSTMENT_WINDOW)
        #: How often this node's coordinate became invalid and was reset.
        self.resets = 0

    @property
    def own(self) -> Coordinate:
        return self._own

    def of(self, node: str) -> Coordinate | None:
        """Return the last coordinate that `node` sent, or None."""
        return self._peers.get(node)

    def forget(self, node: str) -> None:
        self._peers.pop(node, None)
        self._latencies.pop(node, None)

    def update(self, node: str, peer: Coordinate, rtt_s: float) -> bool:
        """Move our coordinate according to a round-trip time measured to `node`.

        Returns False and changes nothing if the time or the node's coordinate is implausible.
        """
        if not peer.is_valid or not 0.0 <= rtt_s <= RTT_MAX_S:
            return False
        self._peers[node] = peer
        rtt = self._median_rtt(node, rtt_s)
        moved = self._moved_by_gravity(
            self._with_adjustment(self._moved_by_spring(peer, rtt), peer, rtt)
        )
        if moved.is_valid:
            self._own = moved
        else:
            self._reset()
        return True

    def _median_rtt(self, node: str, rtt_s: float) -> float:
        latest = self._latencies.setdefault(node, deque(maxlen=_LATENCY_FILTER_SIZE))
        latest.append(rtt_s)
        # Of two, Serf takes the higher. But noise only adds time, and in a large pool the third
        # measurement comes minutes later.
        return sorted(latest)[(len(latest) - 1) // 2]

    def _moved_by_spring(self, peer: Coordinate, rtt: float) -> Coordinate:
        own = self._own
        distance = own.distance(peer)
        rtt = max(rtt, _ZERO)
        relative_error = abs(distance - rtt) / rtt
        weight = own.error / max(own.error + peer.error, _ZERO)
        share = _ERROR_WEIGHT * weight
        error = min(ERROR_MAX, share * relative_error + own.error * (1.0 - share))
        force = _POSITION_WEIGHT * weight * (rtt - distance)
        return _pushed(msgspec.structs.replace(own, error=error), force, peer, self._rng)

    def _with_adjustment(self, own: Coordinate, peer: Coordinate, rtt: float) -> Coordinate:
        self._adjustments.append(rtt - own.raw_distance(peer))
        adjustment = sum(self._adjustments) / (2.0 * _ADJUSTMENT_WINDOW)
        return msgspec.structs.replace(own, adjustment=adjustment)

    def _moved_by_gravity(self, own: Coordinate) -> Coordinate:
        # Multiply instead of `share**2`, which would raise `OverflowError` for a huge value.
        share = _ORIGIN.distance(own) / _GRAVITY_RHO
        return _pushed(own, -share * share, _ORIGIN, self._rng)

    def _reset(self) -> None:
        self._own = Coordinate()
        self._adjustments.clear()
        self.resets += 1


def _pushed(own: Coordinate, force: float, origin: Coordinate, rng: random.Random) -> Coordinate:
    """Return `own` moved by `force` seconds away from `origin`, or towards it if negative."""
    direction, apart = _direction(origin.vec, own.vec, rng)
    vec = tuple(at + unit * force for at, unit in zip(own.vec, direction, strict=True))
    if apart <= _ZERO:
        return msgspec.structs.replace(own, vec=vec)
    height = (own.height + origin.height) * force / apart + own.height
    return msgspec.structs.replace(own, vec=vec, height=max(HEIGHT_MIN, height))


def _direction(
    start: Sequence[float], end: Sequence[float], rng: random.Random
) -> tuple[Iterable[float], float]:
    """Return the unit vector from `start` to `end`, and their distance.

    If both are the same point, the direction is random and the distance 0.
    """
    apart = math.dist(start, end)
    if apart > _ZERO:
        return [(b - a) / apart for a, b in zip(start, end, strict=True)], apart
    drawn = [rng.random() - 0.5 for _ in range(DIMENSIONS)]
    length = math.hypot(*drawn)
    if length > _ZERO:
        return [part / length for part in drawn], 0.0
    return [1.0, *[0.0] * (DIMENSIONS - 1)], 0.0
