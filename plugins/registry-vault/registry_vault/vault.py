"""Reads Vault's KV store. All calls block.

The texts of hvac's and requests' exceptions can quote a response or the token, so no error of
this module repeats them, or has them as its cause.
"""

import math
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple, override
from urllib.parse import urlsplit

import hvac
import msgspec
import requests
from requests.adapters import HTTPAdapter
from urllib3.util import create_urllib3_context

from registry.plugin_api import file_text, set_peer_rules

from .settings import FollowedPath, Settings

TIMEOUT_S: Final = 10


class ReadError(Exception):
    """A path cannot be read. The text and the remedy are sentences without secrets."""

    def __init__(self, text: str, remedy: str) -> None:
        super().__init__(text)
        self.remedy = remedy


class VaultUnavailable(ReadError):
    """No path can be read."""


class Metadata(msgspec.Struct, frozen=True):
    version: int
    created_time: Annotated[datetime, msgspec.Meta(tz=True)]


class Version(msgspec.Struct, frozen=True):
    """One version of a path."""

    metadata: Metadata
    data: dict[str, object] | None  # None if the version is deleted or destroyed


class _Response(msgspec.Struct, frozen=True):
    data: Version


class Lease(NamedTuple):
    """The life of a token. The defaults are those of a token that needs no renewal."""

    left_s: float = math.inf  # until the token ends without a further renewal
    full_s: float = math.inf  # what a renewal gives, unless the last end is nearer
    ends_at_s: float = math.inf  # the end that no renewal can move, in seconds since 1970


class _Token(msgspec.Struct, frozen=True):
    """A part of the answer to `lookup-self`. Durations are in seconds, and 0 means no limit."""

    ttl: int
    creation_ttl: int = 0
    creation_time: int = 0
    explicit_max_ttl: int = 0
    renewable: bool = False


def read_newest(settings: Settings, path: FollowedPath) -> Version:
    """Return the newest version of a path, even if it is deleted. Raises `ReadError`."""
    vault = f"Vault at {settings.url}"
    try:
        with _connect(settings) as client:
            return msgspec.convert(_read(client, path), _Response).data
    except hvac.exceptions.Forbidden:
        raise ReadError(
            f"{vault} does not let the plugin's token read {path.name}.",
            f"Check that Vault's token is valid, and may read {path.mount}/data/{path.path}.",
        ) from None
    except msgspec.ValidationError:
        raise ReadError(
            f"{vault} returned no version of {path.name}.",
            f"Check that the path exists, and that {path.mount} is a KV store of version 2.",
        ) from None
    except hvac.exceptions.VaultError as error:
        if "is sealed" in str(error):
            raise VaultUnavailable(f"{vault} is sealed.", "Unseal it.") from None
        raise ReadError(
            f"{vault} answered the read of {path.name} with an error ({type(error).__name__}).",
            "Check the plugin's url, and Vault's log.",
        ) from None


def renew_token(settings: Settings) -> Lease:
    """Extend the token's life, if Vault allows that. Raises `VaultUnavailable`."""
    try:
        with _connect(settings) as client:
            return _renew(client)
    except hvac.exceptions.Forbidden:
        return Lease()  # a read reports a token that has expired
    except hvac.exceptions.VaultError, msgspec.ValidationError, LookupError, TypeError:
        raise VaultUnavailable("Vault has not renewed the token.", "See Vault's log.") from None


def _renew(client: hvac.Client) -> Lease:
    try:
        token = msgspec.convert(client.auth.token.lookup_self()["data"], _Token)
    except hvac.exceptions.Forbidden:  # without the policy `default`, it may still be renewed
        return Lease(msgspec.convert(client.auth.token.renew_self()["auth"]["lease_duration"], int))
    if not (token.ttl or token.creation_ttl):
        return Lease()
    if not token.renewable:
        return Lease(full_s=token.creation_ttl, ends_at_s=time.time() + token.ttl)
    renewed = client.auth.token.renew_self()
    left_s = msgspec.convert(renewed["auth"]["lease_duration"], int)
    if token.explicit_max_ttl:
        ends_at_s = float(token.creation_time + token.explicit_max_ttl)
    else:
        ends_at_s = math.inf
    # Vault shortens a renewal that would pass the token's maximal life, and warns of that.
    if left_s < token.creation_ttl and renewed.get("warnings"):
        ends_at_s = time.time() + left_s
    return Lease(left_s, token.creation_ttl, ends_at_s)


def _read(client: hvac.Client, path: FollowedPath) -> object:
    try:
        return client.secrets.kv.v2.read_secret_version(
            path.path.strip("/"), mount_point=path.mount.strip("/"), raise_on_deleted_version=True
        )
    except hvac.exceptions.InvalidPath as error:
        # The 404 of a deleted or destroyed version still has its metadata.
        return error.json


class _PeerRulesAdapter(HTTPAdapter):
    """Accepts the same certificates on every Python. requests adds the authorities."""

    def __init__(self) -> None:
        super().__init__()
        self._context = set_peer_rules(create_urllib3_context())

    @override
    def build_connection_pool_key_attributes(self, *arguments: Any, **options: Any) -> Any:
        host, pool = super().build_connection_pool_key_attributes(*arguments, **options)
        return host, {**pool, "ssl_context": self._context}


@contextmanager
def _connect(settings: Settings) -> Iterator[hvac.Client]:
    """Yield a client, and turn the failures of its connection into `VaultUnavailable`."""
    client = hvac.Client(
        url=settings.url,
        token=read_token(settings),
        namespace=settings.namespace or None,
        verify=settings.ca_file or True,
        timeout=TIMEOUT_S,
    )
    client.adapter.session.mount("https://", _PeerRulesAdapter())
    if urlsplit(settings.url).scheme == "https":
        # A standby redirects to the active server, and requests sends the token along.
        del client.adapter.session.adapters["http://"]
    try:
        with closing(client.adapter):
            yield client
    except requests.exceptions.InvalidSchema:
        raise VaultUnavailable(
            f"Vault at {settings.url} redirects to an address without TLS.",
            "Set api_addr of each Vault server to an https:// address.",
        ) from None
    except requests.exceptions.SSLError:
        raise VaultUnavailable(
            f"The TLS connection to Vault at {settings.url} failed.",
            "Check Vault's certificate, and the plugin's url and ca_file.",
        ) from None
    except OSError as error:
        raise VaultUnavailable(
            f"Vault at {settings.url} cannot be reached ({type(error).__name__}).",
            "Check that it runs, and the plugin's url and ca_file.",
        ) from None


def read_token(settings: Settings) -> str:
    """Return Vault's token from the settings or their file. Raises `VaultUnavailable`."""
    token = settings.vault_token
    if settings.vault_token_file:
        try:
            token = file_text(Path(settings.vault_token_file).read_bytes(), errors="replace")
        except OSError as error:
            raise VaultUnavailable(
                f"Vault's token cannot be read from {settings.vault_token_file}: {error.strerror}.",
                "Check vault_token_file on the leader.",
            ) from None
    token = token.strip()
    if not (token and token.isascii() and token.isprintable()):
        raise VaultUnavailable(
            "Vault's token is not one line of ASCII text.",
            "Check vault_token or vault_token_file on the leader.",
        )
    return token
