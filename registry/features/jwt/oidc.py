"""Login by OpenID Connect: the authorization code flow with PKCE, `state` and `nonce`."""

import asyncio
import logging
import secrets
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, NoReturn

from msgspec.structs import replace

from registry.features.jwt import oidc_client
from registry.features.jwt.claims import mapped_claims, missing_claims, valid_claims
from registry.features.jwt.issuer_requests import trust
from registry.features.jwt.login import JwtLogin
from registry.features.jwt.oidc_settings import OidcSettings, read_oidc_settings
from registry.features.jwt.oidc_state import PendingLogin, UsedStates, client_digest, seal, unseal
from registry.hooks import LoginRefused
from registry.plugins.browser_login import LoginCallback, LoginStart, VerifiedLogin
from registry.redaction import redact_url
from registry.values.text.quote import quote

logger = logging.getLogger("registry.server")

#: The time limit for one step of a login, including the wait for a free thread.
STEP_LIMIT_S: Final = 10.0

#: Separate threads, so that anonymous clients and a slow provider delay no other work.
_workers = ThreadPoolExecutor(8, thread_name_prefix="oidc")


class OidcLogin:
    """Implements the login type `oidc`, in which the user signs in with a browser."""

    def __init__(self, jwt: JwtLogin, clock: Callable[[], float] = time.time) -> None:
        self._jwt = jwt
        self._clock = clock
        self._used = UsedStates()

    async def value_names(self, config: Mapping[str, Any]) -> list[str]:
        settings = read_oidc_settings(config)
        if settings.discovery_ca_cert:
            await asyncio.to_thread(trust, settings.discovery_ca_cert, "OIDCDiscoveryCACert")
        return list(settings.claim_mappings.values())

    async def verify(self, config: Mapping[str, Any], token: str) -> NoReturn:
        raise LoginRefused("the auth method takes no bearer token; use registry login -type=oidc")

    async def probe(self, config: Mapping[str, Any]) -> None:
        await self._jwt.issuer(read_oidc_settings(config)).provider()

    async def start(self, config: Mapping[str, Any], start: LoginStart) -> str:
        settings = read_oidc_settings(config)
        _validate_redirect(settings, start.redirect_uri)
        provider = await self._jwt.issuer(settings).provider()
        login = PendingLogin(
            redirect_uri=start.redirect_uri,
            nonce=secrets.token_urlsafe(16),
            code_verifier=secrets.token_urlsafe(32),
            client=client_digest(start.auth_method, start.client_nonce),
            meta=start.meta,
        )

        def url() -> str:
            state = seal(login, settings, self._clock())
            return oidc_client.authorization_url(provider, settings, login, state)

        return await _step("starting the login", settings, url)

    async def finish(self, config: Mapping[str, Any], callback: LoginCallback) -> VerifiedLogin:
        settings = read_oidc_settings(config)
        client = client_digest(callback.auth_method, callback.client_nonce)
        login = await _step(
            "reading the state",
            settings,
            lambda: unseal(callback.state, settings, client, self._clock()),
        )
        self._used.validate_unused(login)
        _validate_redirect(settings, login.redirect_uri)  # the URI may no longer be allowed
        # Never send another provider's authorization code to this provider, which could redeem it
        # (RFC 9207).
        if callback.issuer not in ("", settings.discovery_url):
            raise LoginRefused("the Issuer of the code is not the OIDCDiscoveryURL")
        if not callback.code:
            raise LoginRefused("no Code is set")
        claims = await self._claims(settings, login, callback.code)
        # Remember only successful logins, or anonymous clients could fill the memory.
        self._used.add(login, self._clock())
        if settings.logs_claims:
            logger.info("OIDC login auth_method=%s claims=%r", callback.auth_method, claims)
        return VerifiedLogin(mapped_claims(claims, settings), login.meta)

    async def _claims(
        self, settings: OidcSettings, login: PendingLogin, code: str
    ) -> dict[str, Any]:
        """Return the ID token's claims. Add those of UserInfo if a mapped claim is missing."""
        provider = await self._jwt.issuer(settings).provider()
        tokens = await _step(
            "redeeming the code",
            settings,
            lambda: asyncio.run(oidc_client.redeem_code(provider, settings, login, code)),
        )
        rules = replace(settings, bound_audiences=settings.bound_audiences or (settings.client_id,))
        claims = valid_claims(await self._jwt.payload(rules, tokens.id_token), rules, self._clock())
        if reason := _id_token_error(claims, settings.client_id, login.nonce):
            raise LoginRefused(f"error validating claims: {reason}")
        if not (provider.userinfo_endpoint and missing_claims(claims, settings)):
            return claims
        more = await _step(
            "fetching UserInfo",
            settings,
            lambda: asyncio.run(oidc_client.user_info(provider, settings, tokens)),
        )
        if more is None:
            return claims
        if more.get("sub") != claims["sub"]:
            raise LoginRefused("error validating claims: UserInfo is about another subject")
        return more | claims


def _validate_redirect(settings: OidcSettings, uri: str) -> None:
    if not settings.allows_redirect(uri):
        raise LoginRefused(f"the redirect URI {quote(uri)} is not in AllowedRedirectURIs")


def _id_token_error(claims: Mapping[str, Any], client_id: str, nonce: str) -> str | None:
    """Return why a valid JWT is not a valid ID token, or None (OpenID Connect Core, 3.1.3.7)."""
    if not claims.get("sub") or claims.get("exp") is None:
        return "the ID token has no sub or no exp claim"
    audience = claims["aud"]
    if client_id not in ([audience] if isinstance(audience, str) else audience):
        return "aud claim does not match the OIDCClientID"
    if claims.get("azp", client_id) != client_id:
        return "azp claim does not match the OIDCClientID"
    return None if claims.get("nonce") == nonce else "nonce claim does not match this login"


async def _step[T](title: str, settings: OidcSettings, work: Callable[[], T]) -> T:
    """Run `work` in a thread. Errors are logged, and not shown to the anonymous client."""
    try:
        async with asyncio.timeout(STEP_LIMIT_S):
            return await asyncio.wrap_future(_workers.submit(work))
    except (ValueError, TimeoutError) as error:
        provider = redact_url(settings.discovery_url)
        reason = str(error) or "timed out"
        logger.warning("OIDC login failed while %s provider=%s error=%s", title, provider, reason)
        raise LoginRefused(f"error {title}; see the log of the leader") from None
