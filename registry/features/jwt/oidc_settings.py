"""The `Config` of an auth method of the type `oidc`."""

import re
from collections.abc import Mapping
from typing import Any, Final, override

from msgspec import field

from registry.features.jwt.settings import JwtSettings, decode_settings, validate_settings
from registry.values.acl import HIDDEN
from registry.values.text.quote import quote

_LOOPBACK: Final = re.compile(r"\A(http://(?:localhost|127\.0\.0\.1|\[::1\]))(?::[0-9]+)?(?=/|\Z)")


class OidcSettings(JwtSettings, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """The settings of an `oidc` auth method: those of `jwt`, plus the OAuth client's."""

    client_id: str = field(default="", name="OIDCClientID")
    client_secret: str = field(default="", name="OIDCClientSecret")
    redirect_uris: tuple[str, ...] = field(default=(), name="AllowedRedirectURIs")
    scopes: tuple[str, ...] = field(default=(), name="OIDCScopes")  # in addition to "openid"
    acr_values: tuple[str, ...] = field(default=(), name="OIDCACRValues")
    uses_pkce: bool = field(default=True, name="OIDCClientUsePKCE")
    logs_claims: bool = field(default=False, name="VerboseOIDCLogging")

    @override
    def __repr__(self) -> str:
        return f"OidcSettings(client_id={self.client_id!r})"  # keeps the secret out of logs

    def allows_redirect(self, uri: str) -> bool:
        """Whether a redirect URI is listed. For loopback, any port matches (RFC 8252, 7.3)."""
        return _LOOPBACK.sub(r"\1", uri) in {
            _LOOPBACK.sub(r"\1", allowed) for allowed in self.redirect_uris
        }


def is_private_transport(url: str) -> bool:
    """Whether a secret may be sent to this URL."""
    return url.startswith("https://") or _LOOPBACK.match(url) is not None


def read_oidc_settings(config: Mapping[str, Any]) -> OidcSettings:
    """Convert a `Config`, whose keys may have any case. Raises `ValueError` if it is invalid."""
    settings = decode_settings(config, OidcSettings)
    required = {
        "OIDCDiscoveryURL": settings.discovery_url,
        "OIDCClientID": settings.client_id,
        "OIDCClientSecret": settings.client_secret not in ("", HIDDEN),
        "AllowedRedirectURIs": settings.redirect_uris,
    }
    only_for_jwt = {
        "JWTValidationPubKeys": settings.public_keys,
        "JWKSURL": settings.jwks_url,
        "JWKSCACert": settings.jwks_ca_cert,
        "BoundIssuer": settings.bound_issuer,
        "ExpirationLeeway": settings.expiration_leeway,
        "NotBeforeLeeway": settings.not_before_leeway,
    }
    for name, value in required.items():
        if not value:
            raise ValueError(f"'{name}' must be set for type \"oidc\"")
    for name, value in only_for_jwt.items():
        if value:
            raise ValueError(f"'{name}' must not be set for type \"oidc\"")
    validate_settings(settings)
    if not is_private_transport(settings.discovery_url):
        raise ValueError("'OIDCDiscoveryURL' must start with https://, except on localhost")
    if any(key.lower() == "oidcclientusepkce" and value is False for key, value in config.items()):
        raise ValueError("'OIDCClientUsePKCE' cannot be false; providers without PKCE ignore it")
    for uri in settings.redirect_uris:
        if not re.fullmatch(r"[A-Za-z][A-Za-z0-9+.-]*:/[^\s#*]+", uri):
            raise ValueError(
                f"'AllowedRedirectURIs' needs absolute URIs without * and #, not {quote(uri)}"
            )
    return settings
