"""Slows down a thread's reads of a snapshot, so that the event loop gets most of the CPU time."""

from collections.abc import Callable, Iterable, Iterator

from registry.runtime.background import Throttle
from registry.storage.store import Reader, Snapshot


class TakesLong(Exception):
    """A read on the event loop has reached its time limit, and must move to the background."""


class ThrottledReader:
    """A snapshot for reads in the background. `throttle` lets other work run between the rows."""

    __slots__ = ("_snapshot", "throttle")

    def __init__(self, snapshot: Snapshot, throttle: Throttle) -> None:
        self._snapshot = snapshot
        self.throttle = throttle

    def get(self, key: bytes) -> bytes | None:
        self.throttle.step()
        return self._snapshot.get(key)

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        self.throttle.step()  # so that many short scans also cause pauses
        pairs = self._snapshot.scan(start, stop, reverse=reverse, limit=limit)
        return self.through(pairs)

    def through[T](self, rows: Iterable[T]) -> Iterator[T]:
        return self.throttle.through(rows)

    def step(self) -> None:
        self.throttle.step()


def through[T](reader: Reader, rows: Iterable[T]) -> Iterable[T]:
    """Iterate over `rows`, with pauses for the event loop if `reader` is throttled."""
    paced: Callable[[Iterable[T]], Iterable[T]] = getattr(reader, "through", iter)
    return paced(rows)


def step(reader: Reader) -> None:
    """Pause, or end a read's first slice, if its time is up. Call it between costly steps."""
    if paced := getattr(reader, "step", None):
        paced()


def is_on_event_loop(reader: Reader) -> bool:
    """Whether the read is in its first slice."""
    return bool(getattr(reader, "is_on_event_loop", False))
