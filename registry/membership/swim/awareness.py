"""This node's own health, measured by the results of its probes.

A slow or isolated node gets few answers, so all other nodes seem to fail. Lifeguard's solution: the
worse the node's own score, the longer it waits before it suspects another node.

Source: Lifeguard, section IV.A; gossip.md, section 5.2.
"""


class Awareness:
    """This node's own health, as a score from 0 (healthy) to `score_max - 1`."""

    def __init__(self, score_max: int) -> None:
        self._score_max = score_max
        self.score = 0

    def change(self, by: int) -> None:
        self.score = min(max(0, self.score + by), self._score_max - 1)

    def scale(self, interval_ms: int) -> int:
        return interval_ms * (self.score + 1)
