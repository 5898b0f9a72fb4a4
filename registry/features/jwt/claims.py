"""Validates the claims of a JWT whose signature is correct, and maps them (RFC 7519, 4.1)."""

from typing import Any, Final

import msgspec

from registry.features.jwt.settings import JwtSettings, leeway_s
from registry.hooks import LoginClaims, LoginRefused
from registry.values.text.quote import quote

#: The default lifetime of a token that states only its start or only its end.
LIFETIME_S: Final = 150.0
#: The default for how much the issuer's clock may differ from the leader's.
CLOCK_SKEW_S: Final = 60.0
#: Google documents both spellings for the claim `iss` of its tokens.
_GOOGLE: Final = ("https://accounts.google.com", "accounts.google.com")


class _Registered(msgspec.Struct, frozen=True):
    """The claims with a standard meaning. Times are in seconds since 1970."""

    iss: str = ""
    aud: str | tuple[str, ...] = ()
    iat: float | None = None
    nbf: float | None = None
    exp: float | None = None


def accepted_claims(payload: bytes, settings: JwtSettings, now_s: float) -> LoginClaims:
    """Validate a token's claims, and map them for binding rules. Raises `LoginRefused`."""
    return mapped_claims(valid_claims(payload, settings, now_s), settings)


def valid_claims(payload: bytes, settings: JwtSettings, now_s: float) -> dict[str, Any]:
    """Check a token's times, issuer and audience, and return its claims. Raises `LoginRefused`."""
    try:
        claims: dict[str, Any] = msgspec.json.decode(payload)
        registered = msgspec.json.decode(payload, type=_Registered)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise LoginRefused(f"error parsing token: {error}") from None
    if registered.iat is None and registered.nbf is None and registered.exp is None:
        raise LoginRefused("no issue time, notbefore, or expiration time encoded in token")
    if reason := _time_error(registered, settings, now_s) or _party_error(registered, settings):
        raise LoginRefused(f"error validating claims: {reason}")
    return claims


def _time_error(token: _Registered, settings: JwtSettings, now_s: float) -> str | None:
    starts = [time for time in (token.iat, token.nbf) if time is not None]
    end_s = token.exp
    if end_s is None:
        end_s = max(starts) + leeway_s(settings.expiration_leeway, LIFETIME_S)
    start_s = max(starts, default=end_s - leeway_s(settings.not_before_leeway, LIFETIME_S))
    skew_s = leeway_s(settings.clock_skew_leeway, CLOCK_SKEW_S)
    if now_s + skew_s < start_s:
        if starts:
            return "the token is not valid yet"
        return (
            "the token has no iat or nbf claim, so it is valid only shortly before its exp; "
            "add iat to the token, or raise the auth method's NotBeforeLeeway"
        )
    return "the token has expired" if now_s - skew_s >= end_s else None


def _party_error(token: _Registered, settings: JwtSettings) -> str | None:
    issuers = _GOOGLE if token.iss in _GOOGLE else (token.iss,)
    if settings.bound_issuer and settings.bound_issuer not in issuers:
        return "iss claim does not match the bound issuer"
    if settings.discovery_url and settings.discovery_url not in issuers:
        return "iss claim does not match the OIDCDiscoveryURL"
    audiences = {token.aud} if isinstance(token.aud, str) else set(token.aud)
    # A token for another recipient is rejected even if the method names no audience (4.1.3).
    if (audiences or settings.bound_audiences) and audiences.isdisjoint(settings.bound_audiences):
        return "aud claim does not match any bound audience"
    return None


def missing_claims(claims: dict[str, Any], settings: JwtSettings) -> list[str]:
    """Return the mapped claims that the token lacks, by the issuer's names."""
    sources = (*settings.claim_mappings, *settings.list_claim_mappings)
    return [source for source in dict.fromkeys(sources) if _claim(claims, source) is None]


def mapped_claims(claims: dict[str, Any], settings: JwtSettings) -> LoginClaims:
    values = {}
    lists = {}
    for source, name in settings.claim_mappings.items():
        if (found := _claim(claims, source)) is not None:
            values[name] = _text(found, source)
    for source, name in settings.list_claim_mappings.items():
        if (found := _claim(claims, source)) is not None:
            items = found if isinstance(found, list) else [found]
            lists[name] = [_text(item, source) for item in items]
    return LoginClaims(
        values=values,
        lists=lists,
        subject=str(claims.get("sub") or ""),
        missing=missing_claims(claims, settings),
    )


def _claim(claims: dict[str, Any], source: str) -> Any:
    """The claim with this name or at this JSON pointer (RFC 6901); None if it is missing."""
    if not source.startswith("/"):
        return claims.get(source)
    found: Any = claims
    for part in source[1:].split("/"):
        if isinstance(found, list):
            found = {str(position): item for position, item in enumerate(found)}
        if not isinstance(found, dict):
            return None
        found = found.get(part.replace("~1", "/").replace("~0", "~"))
    return found


def _text(value: Any, source: str) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, bool | int | float):
        return str(value).lower().removesuffix(".0")
    raise LoginRefused(f"the claim {quote(source)} is not a string, a number or a boolean")
