"""What the headers of a response from `/v1/appconfig/APP` say about the release in its body."""

from collections.abc import Mapping
from typing import Final, NamedTuple, Self

#: The parameters that change the body, and that agents before version 0.16 ignore. An agent names
#: those that it has applied in the header `X-Registry-Applied`.
CONFIRMED_PARAMETERS: Final = ("subtree", "env-separator")


def ignored_text(parameters: Mapping[str, object], headers: Mapping[str, str]) -> str:
    """Say which parameter of a successful read the agent has ignored; "" if none."""
    applied = headers.get("x-registry-applied", "").split(", ")
    for name in CONFIRMED_PARAMETERS:
        if parameters.get(name) and name not in applied:
            return f"the agent is too old for the option {name}: upgrade it to 0.16 or later"
    return ""


class ReleaseHeaders(NamedTuple):
    release: int | None  # None before the application's first release
    digest: str
    is_canary: bool
    has_secrets: bool
    warning: str  # for the program's log, or ""
    is_from_directory: bool  # of a `-dev` agent, which releases each edit without a rollout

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
            is_from_directory="x-registry-from-directory" in headers,
        )
