"""Verifies a JWT with the keys and rules in the `Config` of an auth method."""

import asyncio
import time
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

from registry.features.jwt.claims import accepted_claims
from registry.features.jwt.issuer_requests import trust
from registry.features.jwt.key_sets import DiscoveredKeySet, RemoteKeySet
from registry.features.jwt.keys import IssuerKey, keys_of_pems, signed_payload
from registry.features.jwt.settings import ALGORITHMS, JwtSettings, read_settings
from registry.hooks import LoginClaims, LoginRefused

#: The most URLs whose keys are cached. The least recently used are dropped.
KEY_SETS_MAX: Final = 256


class JwtLogin:
    """Implements the login type `jwt`, and caches the keys that it fetches from issuers."""

    def __init__(self) -> None:
        self._key_set = lru_cache(KEY_SETS_MAX)(RemoteKeySet)
        self._discovered_key_set = lru_cache(KEY_SETS_MAX)(DiscoveredKeySet)

    async def value_names(self, config: Mapping[str, Any]) -> list[str]:
        settings = read_settings(config)
        await asyncio.to_thread(keys_of_pems, settings.public_keys)
        if settings.jwks_ca_cert:
            await asyncio.to_thread(trust, settings.jwks_ca_cert)
        if settings.discovery_ca_cert:
            await asyncio.to_thread(trust, settings.discovery_ca_cert, "OIDCDiscoveryCACert")
        return list(settings.claim_mappings.values())

    async def verify(self, config: Mapping[str, Any], token: str) -> LoginClaims:
        if not token:
            raise LoginRefused("missing jwt")
        settings = read_settings(config)
        return accepted_claims(await self.payload(settings, token), settings, time.time())

    async def probe(self, config: Mapping[str, Any]) -> None:
        settings = read_settings(config)
        if not (settings.public_keys or self._remote(settings).known()):
            await self._remote(settings).refreshed()

    def _remote(self, settings: JwtSettings) -> RemoteKeySet:
        if settings.jwks_url:
            return self._key_set(settings.jwks_url, settings.jwks_ca_cert)
        return self.issuer(settings)

    def issuer(self, settings: JwtSettings) -> DiscoveredKeySet:
        """Return the cached key set of the issuer at `OIDCDiscoveryURL`."""
        return self._discovered_key_set(settings.discovery_url, settings.discovery_ca_cert)

    async def payload(self, settings: JwtSettings, token: str) -> bytes:
        """The payload of a token with a correct signature. Raises `LoginRefused`."""
        payload = await self._payload(settings, token)
        if payload is None:
            raise LoginRefused("no known key successfully validated the token signature")
        return payload

    async def _payload(self, settings: JwtSettings, token: str) -> bytes | None:
        async def signed_by(keys: list[IssuerKey]) -> bytes | None:
            allowed = settings.algorithms or ALGORITHMS
            return await asyncio.to_thread(signed_payload, token, keys, allowed)

        if settings.public_keys:
            return await signed_by(await asyncio.to_thread(keys_of_pems, settings.public_keys))
        remote = self._remote(settings)
        # If no cached key verifies the token, fetch the keys again: the issuer may have a new one.
        return await signed_by(remote.known()) or await signed_by(await remote.refreshed())
