"""Fetches the keys that an issuer publishes at a URL (JWKS), and keeps them for a while."""

from __future__ import annotations

import asyncio
import logging
import math
import ssl
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

import msgspec

from registry.features.jwt.keys import IssuerKey, keys_of_jwks
from registry.hooks import LoginRefused
from registry.redaction import INVALID_URL, redact_url
from registry.runtime.tasks import shielded

if TYPE_CHECKING:
    import httpx

logger = logging.getLogger("registry.server")

#: A key that the issuer has withdrawn is accepted for this long at most.
TTL_S: Final = 300.0
#: The least time between two fetches. Anonymous clients must not be able to flood the issuer.
FETCH_PAUSE_S: Final = 5.0
FETCH_LIMIT_S: Final = 5.0
DOCUMENT_BYTES_MAX: Final = 512 << 10

#: Separate threads, so that a slow issuer delays no other work of the server.
_fetchers = ThreadPoolExecutor(8, thread_name_prefix="jwks")


def trust(ca_cert: str, field: str = "JWKSCACert") -> ssl.SSLContext:
    """Trust only these authorities, or with "" those of the system. Raises `ValueError`."""
    try:
        return ssl.create_default_context(cadata=ca_cert or None)
    except (ssl.SSLError, TypeError, ValueError):
        raise ValueError(f"'{field}' is not a certificate in PEM format") from None


class RemoteKeySet:
    """The keys at one URL. Only a login causes a fetch, and concurrent logins share it."""

    def __init__(self, url: str, ca_cert: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._url, self._ca_cert, self._clock = url, ca_cert, clock
        self._keys: list[IssuerKey] = []
        self._fetched_s = self._tried_s = -math.inf
        self._fetching: asyncio.Future[None] | None = None

    def known(self) -> list[IssuerKey]:
        """The keys of the last fetch; none if that is too long ago."""
        return self._keys if self._clock() - self._fetched_s < TTL_S else []

    async def refreshed(self) -> list[IssuerKey]:
        """Fetch the keys, unless that was just tried. Raises `LoginRefused` if there are none."""
        is_due = self._clock() - self._tried_s >= FETCH_PAUSE_S
        if self._fetching is None or (is_due and self._fetching.done()):
            self._fetching = asyncio.wrap_future(_fetchers.submit(self._renew))
        # Shielded, or a client could stop each fetch, and so all logins, by disconnecting.
        await shielded(self._fetching)
        if keys := self.known():
            return keys
        raise LoginRefused("the JWKSURL gave no usable keys; see the log of the leader")

    def _renew(self) -> None:
        """Runs in a thread, with an event loop that limits the time of the whole request."""
        try:
            self._keys = keys_of_jwks(asyncio.run(self._fetch_keys()))
            self._fetched_s = self._clock()
        except ValueError as error:
            logger.warning("cannot fetch the JWKSURL url=%s error=%s", redact_url(self._url), error)
        finally:
            self._tried_s = self._clock()

    async def _fetch_keys(self) -> bytes:
        return await self._fetch(self._url)

    async def _fetch(self, url: str) -> bytes:
        import httpx

        # Without compression, the limit on the size also limits the memory.
        headers = {"Accept-Encoding": "identity"}
        try:
            async with (
                httpx.AsyncClient(verify=trust(self._ca_cert), trust_env=False) as client,
                asyncio.timeout(FETCH_LIMIT_S),
                client.stream("GET", url, headers=headers) as response,
            ):
                return await _document(response)
        except httpx.InvalidURL:
            raise ValueError(INVALID_URL) from None
        except (httpx.HTTPError, OSError) as error:
            raise ValueError(str(error) or type(error).__name__) from error


class _Provider(msgspec.Struct):
    issuer: str
    jwks_uri: str


class DiscoveredKeySet(RemoteKeySet):
    """The keys of the issuer with this URL (OpenID Connect Discovery 1.0, section 4)."""

    async def _fetch_keys(self) -> bytes:
        document = await self._fetch(f"{self._url.rstrip('/')}/.well-known/openid-configuration")
        try:
            provider = msgspec.json.decode(document, type=_Provider)
        except (msgspec.MsgspecError, RecursionError) as error:
            raise ValueError(f"invalid discovery document: {error}") from None
        if provider.issuer != self._url:
            raise ValueError("the discovery document names another issuer than OIDCDiscoveryURL")
        if not provider.jwks_uri.startswith(("https://", f"{urlsplit(self._url).scheme}://")):
            raise ValueError("the jwks_uri of the discovery document must start with https://")
        return await self._fetch(provider.jwks_uri)


async def _document(response: httpx.Response) -> bytes:
    if response.status_code != 200:
        raise ValueError(f"the response has status {response.status_code}")
    document = bytearray()
    async for chunk in response.aiter_raw():
        document += chunk
        if len(document) > DOCUMENT_BYTES_MAX:
            raise ValueError(f"the response is longer than {DOCUMENT_BYTES_MAX} bytes")
    return bytes(document)
