"""The plugin's settings, which the README describes."""

from typing import Annotated
from urllib.parse import urlsplit

import msgspec

from registry.hooks import Secret

NOT_EMPTY = msgspec.Meta(min_length=1)


class FollowedPath(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A path in Vault, and the application that gets its fields."""

    mount: Annotated[str, NOT_EMPTY] = "secret"
    path: Annotated[str, NOT_EMPTY]
    application: Annotated[str, NOT_EMPTY]
    profile: str = ""
    token: Annotated[str, NOT_EMPTY, Secret]

    @property
    def name(self) -> str:
        """The path as `vault kv get` takes it."""
        return f"{self.mount.strip('/')}/{self.path.strip('/')}"

    @property
    def target(self) -> str:
        """The application and its profile, for messages."""
        return f"{self.application} ({self.profile})" if self.profile else self.application


class Settings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    url: str
    vault_token: Annotated[str, Secret] = ""
    vault_token_file: str = ""
    namespace: str = ""
    ca_file: str = ""
    interval_s: Annotated[float, msgspec.Meta(ge=0.1, le=3600)] = 30.0
    # Each path takes one of the 1,024 keys of the plugin's store, also after it is removed here.
    paths: Annotated[tuple[FollowedPath, ...], msgspec.Meta(max_length=256)]

    def __post_init__(self) -> None:
        url = urlsplit(self.url)
        if url.scheme not in ("http", "https") or not url.hostname or "@" in url.netloc:
            raise ValueError("url must be like https://vault.example.com:8200, without a password")
        if bool(self.vault_token) == bool(self.vault_token_file):
            raise ValueError("set either vault_token or vault_token_file")
