"""Encodes a configuration as KV keys, so that an agent can extract keys without parsing.

Each key is one line: a line break, its name as in a JSON string, a tab, and its value in base64.
The sandbox writes the lines once for all readers.
"""

from base64 import b64decode, b64encode
from collections.abc import Iterable
from typing import TYPE_CHECKING

import msgspec

from registry.appconfig.documents.sources import Source
from registry.appconfig.output.document import Written, written
from registry.errors import InvalidInput

if TYPE_CHECKING:
    from registry.appconfig.documents.configuration import Configuration


def as_lines(sources: list[Source], is_for_spring: bool) -> Written:
    """Merge the sources and encode one line per key. Runs in the sandbox.

    The keys are sorted, except for Spring, which gets them in the order of the files.
    """
    return written(sources, _spring_lines if is_for_spring else _sorted_lines)


def _sorted_lines(configuration: Configuration) -> bytes:
    from registry.appconfig.documents.writer import keys  # only in the sandbox

    return encode(sorted(keys(configuration).items()))


def _spring_lines(configuration: Configuration) -> bytes:
    from registry.appconfig.documents.writer import properties  # only in the sandbox

    found = properties(configuration)
    for name in found:
        if "/" in name:
            raise InvalidInput(
                f"Spring would read the slash in {name[:128]!r} as a dot: end the prefix with "
                "/spring-properties, and set spring.cloud.consul.config.format=properties"
            )
    return encode((name, text.encode()) for name, text in found.items())


def encode(pairs: Iterable[tuple[str, bytes]]) -> bytes:
    return b"".join(b"\n%b\t%b" % (escaped(name), b64encode(value)) for name, value in pairs)


def escaped(name: str) -> bytes:
    return msgspec.json.encode(name)[1:-1]


def select(lines: bytes, name: str, *, is_prefix: bool) -> list[bytes]:
    """Return the line with this name, or those with this prefix."""
    wanted = escaped(name) + (b"" if is_prefix else b"\t")
    if (first := lines.find(b"\n" + wanted)) < 0:
        return []
    end = lines.find(b"\n", lines.rfind(b"\n" + wanted) + 1)
    between = lines[first + 1 : end if end >= 0 else None].split(b"\n")
    return [line for line in between if line.startswith(wanted)] if wanted else between


def name_of(line: bytes) -> str:
    return msgspec.json.decode(b'"%b"' % line.partition(b"\t")[0], type=str)


def value_of(line: bytes) -> bytes:
    return b64decode(line.partition(b"\t")[2])
