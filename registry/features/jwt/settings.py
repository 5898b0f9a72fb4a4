"""The `Config` of an auth method of the type `jwt`."""

from collections import Counter
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
from msgspec import field

from registry.redaction import INVALID_URL
from registry.values.text.durations import parse_duration
from registry.values.text.quote import quote

#: The supported signature algorithms. HMAC is excluded, because anybody who can read its key could
#: forge tokens.
ALGORITHMS: Final = (
    *(f"{family}{bits}" for family in ("RS", "PS", "ES") for bits in (256, 384, 512)),
    "EdDSA",
)

#: The most keys per auth method. A login may have to try every key.
KEYS_MAX: Final = 64


class JwtSettings(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """The settings of a `jwt` auth method: its keys, the required claims and the mapped claims."""

    public_keys: tuple[str, ...] = field(default=(), name="JWTValidationPubKeys")
    jwks_url: str = field(default="", name="JWKSURL")
    jwks_ca_cert: str = field(default="", name="JWKSCACert")
    discovery_url: str = field(default="", name="OIDCDiscoveryURL")
    discovery_ca_cert: str = field(default="", name="OIDCDiscoveryCACert")
    algorithms: tuple[str, ...] = field(default=(), name="JWTSupportedAlgs")
    bound_issuer: str = ""
    bound_audiences: tuple[str, ...] = ()
    #: Name of a claim, or a JSON pointer to it -> its name in binding rules.
    claim_mappings: dict[str, str] = {}
    list_claim_mappings: dict[str, str] = {}
    expiration_leeway: int | str = 0
    not_before_leeway: int | str = 0
    clock_skew_leeway: int | str = 0


def leeway_s(given: int | str, default_s: float) -> float:
    """Convert a leeway setting to seconds. Zero means the default; negative means no leeway."""
    nanoseconds = parse_duration(given or "0") if isinstance(given, str) else given
    return max(0.0, nanoseconds / 1e9) if nanoseconds else default_s


def read_settings(config: Mapping[str, Any]) -> JwtSettings:
    """Convert a `Config`, whose keys may have any case. Raises `ValueError` if it is invalid."""
    settings = decode_settings(config, JwtSettings)
    validate_settings(settings)
    return settings


def decode_settings[Settings: JwtSettings](
    config: Mapping[str, Any], kind: type[Settings]
) -> Settings:
    spellings = {name.lower(): name for name in kind.__struct_encode_fields__}
    # Drop empty values: clients also send the keys of other types of auth methods.
    given = {spellings.get(key.lower(), key): value for key, value in config.items() if value}
    try:
        settings = msgspec.convert(given, kind)
        for name in ("expiration_leeway", "not_before_leeway", "clock_skew_leeway"):
            leeway_s(getattr(settings, name), 0)
    except (msgspec.ValidationError, ValueError, OverflowError) as error:
        raise ValueError(f"error decoding config: {error}") from None
    return settings


def validate_settings(settings: JwtSettings) -> None:
    _validate_key_source(settings)
    for algorithm in settings.algorithms:
        if algorithm not in ALGORITHMS:
            raise ValueError(f"Invalid supported algorithm: {algorithm}")
    _validate_mappings("ClaimMappings", settings.claim_mappings)
    _validate_mappings("ListClaimMappings", settings.list_claim_mappings)


def _validate_key_source(settings: JwtSettings) -> None:
    if sum(map(bool, (settings.public_keys, settings.jwks_url, settings.discovery_url))) != 1:
        raise ValueError(
            "exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set "
            'for type "jwt"'
        )
    if len(settings.public_keys) > KEYS_MAX:
        raise ValueError(f"'JWTValidationPubKeys' has more than {KEYS_MAX} keys")
    _validate_url("JWKS", settings.jwks_url, settings.jwks_ca_cert)
    _validate_url("OIDCDiscovery", settings.discovery_url, settings.discovery_ca_cert)


def _validate_url(source: str, text: str, ca_cert: str) -> None:
    try:
        url = urlsplit(text)
        is_usable = url.scheme in ("http", "https") and url.hostname and url.port != 0
    except ValueError:
        raise ValueError(f"'{source}URL' is an {INVALID_URL}") from None
    if text and not is_usable:
        raise ValueError(f"'{source}URL' must be an http:// or https:// URL")
    if ca_cert and url.scheme != "https":
        raise ValueError(f"'{source}CACert' needs a '{source}URL' with https://")


def _validate_mappings(title: str, mappings: Mapping[str, str]) -> None:
    for name, count in Counter(mappings.values()).items():
        if count > 1:
            raise ValueError(f"{title} contains multiple mappings for key {quote(name)}")
