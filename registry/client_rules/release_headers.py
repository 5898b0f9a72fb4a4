"""What the headers of a response from `/v1/appconfig/APP` say about the release in its body."""

from collections.abc import Mapping
from typing import NamedTuple, Self


class ReleaseHeaders(NamedTuple):
    release: int | None  # None before the application's first release
    digest: str
    is_canary: bool
    has_secrets: bool
    warning: str  # for the program's log, or ""

    @classmethod
    def parse(cls, headers: Mapping[str, str]) -> Self:
        """Read `headers`, which must find names in lower case."""
        release = headers.get("x-registry-release", "")
        return cls(
            release=int(release) if release.isdecimal() else None,
            digest=headers.get("x-registry-digest", ""),
            is_canary="x-registry-canary" in headers,
            has_secrets="x-registry-secrets" in headers,
            warning=headers.get("x-registry-warning", ""),
        )
