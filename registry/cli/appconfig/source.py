"""Fetches the documents and files (parts) that a sidecar needs, all from the same release."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol

from msgspec import Struct

from registry.client import ApiError, Client, key_path
from registry.client_rules.release_headers import ReleaseHeaders, ignored_text
from registry.client_rules.reports import READ_IS_NO_REPORT
from registry.errors import RegistryError

#: The time allowed for a response, in addition to the wait of a blocking read.
RESPONSE_S: Final = 60

#: The most attempts to read all parts without a new release coming between two of them.
_ROUNDS_MAX: Final = 5

#: The query parameters for one document or file, such as {"format": "yaml"} or {"file": "a.conf"}.
Part = Mapping[str, Any]


class Result(Struct, frozen=True):
    """A fetched configuration: the content of each requested document or file, and its release."""

    bodies: tuple[bytes, ...]
    release: int = 0
    digest: str = ""
    is_canary: bool = False
    has_secrets: bool = False

    @property
    def name(self) -> str:
        """What messages call it. A directory has no release number."""
        return f"release {self.release}" if self.release else "the configuration"


class Unusable(RegistryError):
    """The newest configuration cannot be used. The agent is told `kind`, but not the message."""

    def __init__(self, text: str, kind: str = "invalid") -> None:
        super().__init__(text)
        self.kind = kind


class Missing(Unusable):
    """The application, a profile or a file does not exist."""


def is_outage(error: RegistryError) -> bool:
    """Whether the error means that the agent is unreachable, or the cluster has no leader."""
    return error.is_transient if isinstance(error, ApiError) else not isinstance(error, Unusable)


class Source(Protocol):
    """Where a sidecar gets the parts of an application's configuration."""

    #: The release number in the last response, even if that was unusable; 0 for a directory.
    release: int
    #: False if the configuration comes from a directory, whose edits apply immediately.
    has_rollouts: bool

    @property
    def can_wait(self) -> bool:
        """Whether the next `get` would wait for a change."""

    def get(self, wait_s: float = 0) -> Result:
        """Return the current result. With `wait_s`, first wait up to that long for a change.

        Raises `RegistryError`. After any error but `Unusable`, the next call does not wait.
        """


class AgentSource:
    """Implements `Source` with requests to an agent."""

    def __init__(
        self, client: Client, app: str, parts: Sequence[Part], say: Callable[[str], None]
    ) -> None:
        self._say = say
        self._warnings: set[str] = set()
        self._client = client
        self._path = key_path("/v1/appconfig", app)
        self._parts = parts
        self._index = 0
        self.release = 0
        self.has_rollouts = True
        self._known = [("", b"")] * len(parts)  # the last ETag and body of each part

    def get(self, wait_s: float = 0) -> Result:
        try:
            for _ in range(_ROUNDS_MAX):
                served = [self._read(at, 0 if at else wait_s) for at in range(len(self._parts))]
                if len({headers.release or 0 for headers in served}) == 1:
                    return self._result(served)
                wait_s = 0
            raise ApiError(503, "releases come faster than their files can be read")
        except RegistryError as error:
            if not isinstance(error, Unusable):
                self._index = 0
            raise

    @property
    def can_wait(self) -> bool:
        return self._index > 0

    def _read(self, at: int, wait_s: float) -> ReleaseHeaders:
        """Fetch the document or file `self._parts[at]`, blocking up to `wait_s` for a change.

        Callers block only on the first part. If there are other parts, that read has no ETag, since
        the agent would go on waiting after a change of only those parts.
        """
        waiting = {"index": self._index, "wait": f"{wait_s:g}s"} if wait_s and self._index else {}
        etag = "" if waiting and len(self._parts) > 1 else self._known[at][0]
        response = self._client.get(
            self._path,
            {**self._parts[at], **waiting, **READ_IS_NO_REPORT},
            headers={"If-None-Match": etag} if etag else None,
            accept=(200, 304, 404, 422),
            timeout=wait_s * 17 / 16 + RESPONSE_S,
        )
        # If the index went backwards, the servers' state was replaced, so start again from 0.
        if at == 0:
            self._index = response.index if response.index >= self._index else 0
        headers = ReleaseHeaders.parse(response.headers)
        self.release = headers.release or 0
        self.has_rollouts = not headers.is_from_directory
        if response.status == 404:
            raise Missing(response.text, "missing")
        if response.status == 422:
            raise Unusable(response.text)
        if response.status == 200:
            if text := ignored_text(self._parts[at], response.headers):
                raise Unusable(text)
            self._known[at] = response.headers.get("etag", ""), response.body
        if headers.warning and headers.warning not in self._warnings:
            self._warnings.add(headers.warning)
            self._say(headers.warning)
        return headers

    def _result(self, served: list[ReleaseHeaders]) -> Result:
        # The digest to report is that of the merged configuration, not of a single file.
        merged = [headers for at, headers in enumerate(served) if "file" not in self._parts[at]]
        return Result(
            tuple(body for _, body in self._known),
            served[0].release or 0,
            merged[0].digest if merged else "",
            is_canary=any(headers.is_canary for headers in served),
            has_secrets=any(headers.has_secrets for headers in served),
        )
