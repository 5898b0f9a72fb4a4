"""Validates the arguments of plugin calls that are needed before a command or query is built.

All functions raise `Rejected`. `Actor` validates the other arguments, by encoding the message.
"""

from collections.abc import Iterable

from registry.errors import Rejected
from registry.values.text.durations import SECOND


def name_bytes(name: object) -> bytes:
    """Return the bytes of a key, prefix or name."""
    if not isinstance(name, str):
        raise _wrong_type("a key or name", "str", name)
    try:
        return name.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError as error:
        raise Rejected(f"invalid argument: {error}") from error


def value_bytes(value: object) -> bytes:
    if not isinstance(value, bytes | bytearray | memoryview):
        raise _wrong_type("the value", "bytes", value)
    return bytes(value)


def strings(argument: str, values: object) -> tuple[str, ...]:
    if isinstance(values, str) or not isinstance(values, Iterable):
        raise _wrong_type(argument, "a list of strings", values)
    return tuple(values)


def duration_ns(argument: str, seconds: object, least_ns: int, most_ns: int) -> int:
    if not (isinstance(seconds, int | float) and least_ns <= seconds * SECOND <= most_ns):
        raise Rejected(f"{argument} must be from {least_ns / SECOND:g} to {most_ns / SECOND:g}")
    return round(seconds * SECOND)


def _wrong_type(argument: str, expected: str, given: object) -> Rejected:
    return Rejected(f"invalid argument: {argument} must be {expected}, not {type(given).__name__}")
