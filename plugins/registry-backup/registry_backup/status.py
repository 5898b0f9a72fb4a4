"""The outcome of the last backups. It is replicated, and the schedule follows from it."""

from __future__ import annotations

import msgspec


class Backup(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A verified snapshot. `time_ms` is when it was begun, since 1970."""

    time_ms: int
    node: str
    file: str
    index: int
    size_bytes: int


class Failure(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    time_ms: int
    node: str
    error: str


class Status(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    last: Backup | None = None
    #: The last attempt, if it failed.
    failure: Failure | None = None

    def due_ms(self, interval_s: float, now_ms: int) -> int:
        """Return when the next backup is due, which is `now_ms` at the earliest."""
        interval_ms = round(interval_s * 1000)
        # A time far in the future comes from a wrong clock, and must not stop the backups.
        if self.failure or self.last is None or self.last.time_ms > now_ms + interval_ms:
            return now_ms
        return max(now_ms, self.last.time_ms + interval_ms)


class Report(Status, frozen=True, kw_only=True, rename="pascal"):
    """The body of `GET /v1/backup`."""

    next_time_ms: int
