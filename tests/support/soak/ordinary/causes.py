"""What the run itself has disturbed, and when."""

import math
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Literal

#: "down": the agent need not answer. "away": its instances and locks may be gone too.
#: "failing": the check of its service `site` must fail. "election": there may be no leader.
Kind = Literal["down", "away", "failing", "election"]


class Causes:
    """One thread at a time may begin a cause of the same kind and host."""

    def __init__(self) -> None:
        self._ends_s: dict[tuple[Kind, str], float] = defaultdict(lambda: -math.inf)

    @contextmanager
    def during(self, kind: Kind, host: str = "") -> Iterator[None]:
        self._ends_s[kind, host] = math.inf
        try:
            yield
        finally:
            self._ends_s[kind, host] = time.monotonic()

    def since(self, began_s: float, kind: Kind, host: str = "") -> bool:
        """Return whether the cause was in effect at any moment since that monotonic time."""
        return self._ends_s[kind, host] >= began_s

    def explain_error(self, began_s: float, host: str) -> bool:
        """Return whether a request to the host's agent, sent at that time, may have failed."""
        return self.was_absent(began_s, host) or self.since(began_s, "election")

    def was_absent(self, began_s: float, host: str) -> bool:
        return self.since(began_s, "down", host) or self.since(began_s, "away", host)
