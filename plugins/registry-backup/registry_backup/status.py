"""The replicated record of the last backup and failure, which determines the next due time."""

import msgspec

#: The pause after a failure, unless the interval is shorter.
RETRY_S = 60.0


class Backup(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A verified snapshot. `time_ms` is the Unix time at which the backup began."""

    time_ms: int
    node: str
    file: str
    index: int
    size_bytes: int


class Verification(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The response of `POST /v1/backup/verify`. `error` is empty if the restore worked."""

    node: str
    file: str
    error: str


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
        attempt = self.failure or self.last
        pause_ms = round(1000 * (min(interval_s, RETRY_S) if self.failure else interval_s))
        # A time far in the future comes from a wrong clock, and must not stop the backups.
        if attempt is None or attempt.time_ms > now_ms + pause_ms:
            return now_ms
        return max(now_ms, attempt.time_ms + pause_ms)


class Report(Status, frozen=True, kw_only=True, rename="pascal"):
    """The body of `GET /v1/backup`."""

    next_time_ms: int
    #: Warnings about the last backup, as in `registry status`. Empty if `failure` is set.
    problems: tuple[str, ...] = ()
