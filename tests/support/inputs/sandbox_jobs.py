"""Functions for tests of the sandbox. A child imports this module, so it has few imports."""

import os
import re
import resource
import signal
from pathlib import Path

import msgspec

from registry.errors import InvalidInput


class Point(msgspec.Struct, frozen=True):
    x: int
    data: bytes = b""


def moved(points: tuple[Point, ...], by: int = 1) -> list[Point]:
    os.write(1, b"noise")
    return [Point(each.x + by, each.data) for each in points]


def pid(padding: bytes = b"") -> int:
    return os.getpid()


def allocate(size_bytes: int) -> int:
    bytes(size_bytes)
    return os.getpid()


def surroundings() -> tuple[list[str], list[str], int]:
    files = [str(each.resolve()) for each in Path("/dev/fd").iterdir()]
    return list(os.environ), files, resource.getrlimit(resource.RLIMIT_CORE)[1]


def read(path: str) -> str:
    return Path(path).read_text()


def fail(how: str) -> bytes:
    match how:
        case "cpu":
            re.match(r"(a+)+$", "a" * 99 + "b")
        case "memory":
            bytes(1 << 30)
        case "stack":
            fail(how)
        case "crash":
            signal.raise_signal(signal.SIGSEGV)
        case "result":
            return bytes(65 << 20)
        case "invalid":
            raise InvalidInput("line 3: \ud800")
    raise KeyError(how)
