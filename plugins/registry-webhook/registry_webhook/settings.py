"""The settings in `plugins.settings.webhook`."""

from __future__ import annotations

from typing import Annotated, Literal
from urllib.parse import urlsplit

import msgspec

from registry.hooks import Secret
from registry.plugin_api import Rule
from registry.redaction import INVALID_URL, redact_url

from .signing import SIGNATURE_HEADER, TIMESTAMP_HEADER

#: Headers that the plugin sets itself; settings must not contain them.
OWN_HEADERS = ("content-type", "content-length", SIGNATURE_HEADER, TIMESTAMP_HEADER)


class Receiver(msgspec.Struct, frozen=True, kw_only=True):
    """Where requests go. Without a secret they are not signed."""

    url: str
    secret: Annotated[str, Secret, msgspec.Meta(min_length=16)] = ""
    headers: dict[str, Annotated[str, Secret]] = msgspec.field(default_factory=dict)
    #: Time limit of one request; a whole delivery has a minute.
    timeout_s: Annotated[float, msgspec.Meta(gt=0, le=30)] = 10.0
    proxy: str = ""

    def __post_init__(self) -> None:
        try:
            parts = urlsplit(self.url)
            has_host = parts.hostname and parts.port != 0
        except ValueError:
            raise ValueError(f"url is an {INVALID_URL}") from None
        if parts.scheme not in ("http", "https") or not has_host:
            raise ValueError("url must be http://… or https://…")
        for name in self.headers:
            if name.lower() in OWN_HEADERS:
                raise ValueError(f"the header {name} is set by the plugin itself")

    @property
    def safe_url(self) -> str:
        """The URL for logs, without credentials."""
        return redact_url(self.url)


class Settings(Receiver, frozen=True, kw_only=True):
    """`url` and `secret` have no default: without them the plugin does nothing."""

    secret: Annotated[str, Secret, msgspec.Meta(min_length=16)]
    kinds: tuple[Literal["kv", "node", "service", "check", "member"], ...] = (
        "kv",
        "node",
        "service",
        "check",
        "member",
    )
    #: Prefixes of the KV keys to send; empty = all keys.
    prefixes: tuple[str, ...] = ()
    #: Maximum number of changes in one request.
    batch_max: Annotated[int, msgspec.Meta(ge=1, le=500)] = 100

    def rules(self) -> list[Rule]:
        """Return the permissions for the changes that are sent."""
        rules = []
        if "kv" in self.kinds:
            rules += [Rule("key", "read", prefix=prefix) for prefix in self.prefixes or ("",)]
        if set(self.kinds) - {"kv"}:
            rules.append(Rule("node", "read"))
        if {"service", "check"} & set(self.kinds):
            rules.append(Rule("service", "read"))
        return rules
