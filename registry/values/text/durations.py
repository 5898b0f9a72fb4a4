"""Reads and writes durations such as "10s", "1m30s" and "1.5h", like Go's `time` package.

Elsewhere in the program a duration is an integer of nanoseconds, in a name that ends in `_ns`.
"""

import re

from registry.values.sizes import limits

NANOSECOND = 1
MICROSECOND = 1_000
MILLISECOND = 1_000_000
SECOND = 1_000 * MILLISECOND
MINUTE = 60_000 * MILLISECOND
HOUR = 3_600_000 * MILLISECOND

#: Units in milliseconds, for variables whose names end in `_ms`.
SECOND_MS, MINUTE_MS, HOUR_MS = 1_000, 60_000, 3_600_000

UNITS = {
    "ns": NANOSECOND,
    "us": MICROSECOND,
    "µs": MICROSECOND,  # U+00B5, the micro sign
    "μs": MICROSECOND,  # U+03BC, the Greek letter
    "ms": MILLISECOND,
    "s": SECOND,
    "m": MINUTE,
    "h": HOUR,
}

#: The largest duration: a signed 64-bit number of nanoseconds, about 292 years.
DURATION_NS_MAX = (1 << 63) - 1

#: The JSON schema of a duration.
DURATION = {
    "type": "string",
    "pattern": r"^([0-9]{1,4}(\.[0-9]{1,3})?(ns|us|ms|s|m|h))+$",
    "examples": ["10s"],
}

_PART = re.compile(r"([0-9]*)(?:\.([0-9]*))?([^0-9.]*)")


def parse_duration(text: str) -> int:
    """Return the nanoseconds of a duration such as "-1m30.5s". Only "0" needs no unit.

    Raises `ValueError` with one sentence that quotes the text.
    """
    if len(text) > (most := limits.DURATION.maximum):
        raise ValueError(f'time: invalid duration "{text[:most]}…": use at most {most} characters')
    rest = text[1:] if text[:1] in ("-", "+") else text
    if rest == "0":
        return 0
    if not rest:
        raise ValueError(f'time: invalid duration "{text}"')
    total = 0
    while rest:
        match = _PART.match(rest)
        assert match is not None  # every part of the pattern is optional
        whole = match.group(1)
        fraction = match.group(2) or ""
        unit = match.group(3)
        if not whole and not fraction:
            raise ValueError(f'time: invalid duration "{text}"')
        if not unit:
            raise ValueError(f'time: missing unit in duration "{text}"')
        if unit not in UNITS:
            raise ValueError(f'time: unknown unit "{unit}" in duration "{text}"')
        # More digits cannot change the result, but could create huge integers.
        if len(whole.lstrip("0")) > len(str(DURATION_NS_MAX)):
            raise ValueError(f'time: invalid duration "{text}"')
        fraction = fraction[:18]
        total += int(whole or "0") * UNITS[unit]
        total += int(fraction or "0") * UNITS[unit] // 10 ** len(fraction)
        rest = rest[match.end() :]
    if total > DURATION_NS_MAX:
        raise ValueError(f'time: invalid duration "{text}"')
    return -total if text.startswith("-") else total


def format_duration(duration_ns: int) -> str:
    """Return the duration as Go writes it: "0s", "1.5ms", "10s", "1m0s", "2h0m0.5s"."""
    if duration_ns == 0:
        return "0s"
    sign, rest = ("-", -duration_ns) if duration_ns < 0 else ("", duration_ns)
    if rest < SECOND:
        for unit, size in (("ms", MILLISECOND), ("µs", MICROSECOND), ("ns", NANOSECOND)):
            if rest >= size:
                return f"{sign}{_decimal(rest, size)}{unit}"
    minutes, seconds_ns = divmod(rest, MINUTE)
    seconds = f"{_decimal(seconds_ns, SECOND)}s"
    if not minutes:
        return sign + seconds
    hours, minutes = divmod(minutes, 60)
    return f"{sign}{hours}h{minutes}m{seconds}" if hours else f"{sign}{minutes}m{seconds}"


def _decimal(value: int, unit: int) -> str:
    """Return `value / unit` in decimal without trailing zeros; `unit` is a power of ten."""
    whole, fraction = divmod(value, unit)
    digits = len(str(unit)) - 1
    return f"{whole}.{fraction:0{digits}d}".rstrip("0") if fraction else str(whole)
