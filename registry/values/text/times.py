"""Points in time in RFC 3339, and in Go's binary form.

Elsewhere in the program they are milliseconds since 1970.
"""

import struct
from datetime import UTC, datetime, timedelta, timezone
from functools import lru_cache
from typing import Final

#: Go's text for a time that is not set.
NO_TIME: Final = "0001-01-01T00:00:00Z"

#: The last millisecond of the year 9999.
_LAST_MS: Final = 253_402_300_799_999

_EPOCH: Final = datetime(1970, 1, 1)

#: Go's binary form: version, seconds since the year 1, nanoseconds, zone in minutes.
_BINARY: Final = struct.Struct(">BqIh")
_UTC_ZONE: Final = -1


def time_of(time_ms: int) -> datetime:
    """Return the time in UTC, limited to the years 1970 to 9999."""
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=min(max(time_ms, 0), _LAST_MS))


def time_text(time_ms: int, zone_s: int = 0, rest_ns: int = 0, *, digits_min: int = 0) -> str:
    """Format a time in RFC 3339, as Go does. 0 gives `NO_TIME`, and the year is capped at 9999.

    `rest_ns` is the part below a millisecond. Trailing zeros are removed down to `digits_min`.
    """
    if time_ms <= 0:
        return NO_TIME
    seconds, ms = divmod(min(time_ms, _LAST_MS - zone_s * 1000), 1000)
    text = (_EPOCH + timedelta(0, seconds + zone_s)).isoformat()
    digits = f"{ms * 1_000_000 + rest_ns:09}".rstrip("0").ljust(digits_min, "0")
    return f"{text}{digits and '.'}{digits}{_zone_text(zone_s) if zone_s else 'Z'}"


@lru_cache(64)
def _zone_text(zone_s: int) -> str:
    return _EPOCH.replace(tzinfo=timezone(timedelta(seconds=zone_s))).isoformat()[19:]


def pack_go_time(seconds: int, nanoseconds: int, zone_s: int = 0) -> bytes:
    """Return Go's binary form of a time. `seconds` count from the year 1, in UTC."""
    return _BINARY.pack(1, seconds, nanoseconds, int(zone_s / 60) or _UTC_ZONE)


def unpack_go_time(raw: bytes) -> tuple[int, int, int]:
    """Return the seconds since the year 1, the nanoseconds, and the zone's offset in seconds.

    Raises `ValueError` with "not a time" or "out of range". `seconds` has no upper limit here.
    """
    if len(raw) not in (_BINARY.size, _BINARY.size + 1):  # version 2 adds the seconds of the zone
        raise ValueError("not a time")
    _, seconds, nanoseconds, zone = _BINARY.unpack_from(raw)
    if seconds < 0 or nanoseconds >= 10**9 or abs(zone) >= 24 * 60:
        raise ValueError("out of range")
    return seconds, nanoseconds, 0 if zone == _UTC_ZONE else zone * 60
