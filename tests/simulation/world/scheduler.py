"""The true time of a run, and the order in which everything happens."""

import asyncio
import hashlib
import itertools
import random
import traceback
from collections import Counter, deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from simulation.world.process import Process

#: The time of one iteration of an event loop. So input can arrive in the middle of some work.
_ITERATION_S = 10e-6

#: A longer series of iterations without a wait is an endless loop.
_BUSY_ITERATIONS_MAX = 200_000


class Scheduler:
    """Runs the events of the kernel in the order of their times, and the processes in turns."""

    def __init__(self, seed: int, show: Callable[[str], None] | None = None) -> None:
        self.seed = seed
        self.show = show
        self.now_s = 0.0
        self.counts: Counter[str] = Counter()
        self.failure = ""
        self.has_ended = False
        self.processes: list[Process] = []
        self.runnable: deque[Process] = deque()
        self.next_number = itertools.count(1).__next__
        self.digest = hashlib.sha256()
        self._generators: list[tuple[str, random.Random]] = []
        self._events: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []

    def rng(self, purpose: str) -> random.Random:
        """A generator for one purpose, so that a new fault does not change all other choices."""
        self._generators.append((purpose, rng := random.Random(f"{self.seed} {purpose}")))
        return rng

    def continue_as(self, seed: int) -> None:
        """Let a run that has ended go on, with the choices of another seed."""
        self.seed, self.has_ended = seed, bool(self.failure)
        self.counts.clear()
        random.seed(f"{seed} continued")
        for purpose, rng in self._generators:
            rng.seed(f"{seed} {purpose} continued")

    def at(self, time_s: float, event: Callable[..., object], *arguments: Any) -> None:
        """Call `event` outside of all processes."""
        heappush(self._events, (time_s, self.next_number(), event, arguments))

    def record(self, data: bytes) -> None:
        """Add the time and these bytes to the digest, which a replay must reproduce."""
        self.digest.update(b"%d %b" % (self.now_s * 1e9, data))

    def note(self, counter: str, detail: object = "") -> None:
        """Count an event, and add it to the trace."""
        self.counts[counter] += 1
        self.record(f"{counter} {detail}".encode())
        if self.show is not None:
            self.show(f"{self.now_s:10.4f} *  {counter} {detail}")

    def fail(self, rule: str, detail: str) -> None:
        """End the run. An exception would not do: the agent's code might catch it."""
        if not self.has_ended:
            self.failure = f"{rule}: at {self.now_s:.4f} s, {detail}"
            self.has_ended = True

    def run(self) -> None:
        """Run until `has_ended`, or until nothing is left to do."""
        events = self._events
        runnable = self.runnable
        running = None
        busy = 0
        try:
            while not self.has_ended and (events or runnable):
                if not runnable:
                    self.now_s = max(self.now_s, events[0][0])
                    busy = 0
                while events and events[0][0] <= self.now_s:
                    _, _, event, arguments = heappop(events)
                    event(*arguments)
                if runnable:
                    if (process := runnable.popleft()) is not running:
                        asyncio._set_running_loop(running := process)  # type: ignore[arg-type]
                    process.iterate()
                    self.now_s += _ITERATION_S
                    if (busy := busy + 1) > _BUSY_ITERATIONS_MAX:
                        self.fail("endless loop", f"{process.host.name} never waits")
        except Exception:  # a mistake in the simulator must not end a whole campaign
            self.fail("exception", traceback.format_exc())
        finally:
            asyncio._set_running_loop(None)
