"""Fetches the keys that an issuer publishes at a URL (JWKS), and keeps them for a while."""

import asyncio
import logging
import math
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final, override
from urllib.parse import urlsplit

import msgspec

from registry.features.jwt.issuer_requests import decoded, fetch
from registry.features.jwt.keys import IssuerKey, keys_of_jwks
from registry.hooks import LoginRefused
from registry.redaction import redact_url
from registry.runtime.tasks import shielded

logger = logging.getLogger("registry.server")

#: How long fetched keys are cached, and thus how long a withdrawn key may still be accepted.
TTL_S: Final = 300.0
#: The least time between two fetches. Anonymous clients must not be able to flood the issuer.
FETCH_PAUSE_S: Final = 5.0

#: Separate threads, so that a slow issuer delays no other work of the server.
_fetchers = ThreadPoolExecutor(8, thread_name_prefix="jwks")


class RemoteKeySet:
    """The keys at one URL, fetched on demand. Concurrent callers share one fetch."""

    _field = "JWKSURL"

    def __init__(self, url: str, ca_cert: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._url = url
        self._ca_cert = ca_cert
        self._clock = clock
        self._keys: list[IssuerKey] = []
        self._fetched_s = self._tried_s = -math.inf
        self._fetching: asyncio.Future[None] | None = None

    def known(self) -> list[IssuerKey]:
        """Return the keys of the last fetch, or no keys if they have expired."""
        return self._keys if self._clock() - self._fetched_s < TTL_S else []

    async def refreshed(self) -> list[IssuerKey]:
        """Fetch the keys, unless that was just tried. Raises `LoginRefused` if there are none."""
        is_due = self._clock() - self._tried_s >= FETCH_PAUSE_S
        if self._fetching is None or (is_due and self._fetching.done()):
            self._fetching = asyncio.wrap_future(_fetchers.submit(self._renew))
        # Shield the shared fetch. Otherwise a client could cancel it by disconnecting, and so break
        # all logins.
        await shielded(self._fetching)
        if keys := self.known():
            return keys
        raise LoginRefused(f"the {self._field} gave no usable keys; see the log of the leader")

    def _renew(self) -> None:
        """Fetch the keys in a thread, whose event loop limits the time of the whole request."""
        try:
            self._keys = keys_of_jwks(asyncio.run(self._fetch_keys()))
            self._fetched_s = self._clock()
        except ValueError as error:
            url = redact_url(self._url)
            logger.warning("cannot fetch the %s url=%s error=%s", self._field, url, error)
        finally:
            self._tried_s = self._clock()

    async def _fetch_keys(self) -> bytes:
        return await fetch(self._url, self._ca_cert)


class Provider(msgspec.Struct, frozen=True):
    """An OpenID Connect discovery document. Only browser logins need the endpoints."""

    issuer: str
    jwks_uri: str
    authorization_endpoint: str | None = None
    token_endpoint: str | None = None
    token_endpoint_auth_methods_supported: list[str] | None = None
    userinfo_endpoint: str | None = None


class DiscoveredKeySet(RemoteKeySet):
    """The keys of the issuer with this URL (OpenID Connect Discovery 1.0, section 4)."""

    _field = "OIDCDiscoveryURL"
    _provider: Provider  # set by the first successful fetch

    async def provider(self) -> Provider:
        """The discovery document, which is kept as long as the keys. Raises `LoginRefused`."""
        if not self.known():
            await self.refreshed()
        return self._provider

    @override
    async def _fetch_keys(self) -> bytes:
        url = f"{self._url.rstrip('/')}/.well-known/openid-configuration"
        provider = decoded(await fetch(url, self._ca_cert), Provider, "discovery document")
        if provider.issuer != self._url:
            raise ValueError(
                "the discovery document names a different issuer than OIDCDiscoveryURL"
            )
        if not provider.jwks_uri.startswith(("https://", f"{urlsplit(self._url).scheme}://")):
            raise ValueError("the jwks_uri of the discovery document must start with https://")
        self._provider = provider
        return await fetch(provider.jwks_uri, self._ca_cert)
