"""Secrets of releases, for tests that need something encrypted in the state."""

import re
import zlib
from contextlib import suppress
from typing import Any


def with_secrets(app: str, default: str = "{}", **secrets: str) -> list[dict[str, Any]]:
    """The bodies for `PUT /v1/release/apply`: the files, then the secrets.

    `GET /v1/appconfig/APP` then returns the secrets.
    """
    settings = [
        {"Application": app, "Name": name, "Value": value, "Secret": True}
        for name, value in secrets.items()
    ]
    return [{"Files": {f"{app}/default.yaml": default}, "Repository": app}, {"Set": settings}]


def inflated(content: bytes) -> bytes:
    """The content, and all compressed objects of releases in it."""
    parts = [content]
    for header in re.finditer(b"\x78\x9c", content):
        with suppress(zlib.error):
            parts.append(
                zlib.decompressobj().decompress(content[header.start() : header.end() + 4096])
            )
    return b"".join(parts)
