"""Reads public keys and verifies signatures, with PyJWT.

Call these functions in a thread. They import the libraries, which takes tens of milliseconds and
which only a leader with such an auth method needs.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from registry.features.jwt.settings import ALGORITHMS, KEYS_MAX
from registry.hooks import LoginRefused

#: The minimum size of an RSA key (RFC 7518, section 3.3).
RSA_BITS_MIN: Final = 2048

_CURVES: Final = {"secp256r1": "ES256", "secp384r1": "ES384", "secp521r1": "ES512"}
_NO_KEY: Final = "data does not contain any valid RSA, ECDSA, or ED25519 public keys"


class IssuerKey(NamedTuple):
    """A public key, and the algorithms that may be used with it."""

    key: Any
    algorithms: frozenset[str]


def keys_of_pems(texts: Sequence[str]) -> list[IssuerKey]:
    """Read public keys or certificates. Raises `ValueError` for the first unusable one."""
    keys: list[IssuerKey] = []
    for text in texts:
        try:
            key = _load_pem(text.encode())
            keys.append(IssuerKey(key, _algorithms_of(key)))
        except ValueError as error:
            place = f"JWTValidationPubKeys[{len(keys)}]"
            raise ValueError(f"error parsing public key {place}: {error}") from None
    return keys


def _load_pem(data: bytes) -> Any:
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_pem_public_key

    try:
        if b"BEGIN CERTIFICATE" in data:
            return x509.load_pem_x509_certificate(data).public_key()
        return load_pem_public_key(data)
    except ValueError, UnsupportedAlgorithm, x509.InvalidVersion:
        raise ValueError(_NO_KEY) from None


def _algorithms_of(key: object) -> frozenset[str]:
    """Return the algorithms for a key. Raises `ValueError` unless it is a strong public key."""
    from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

    if isinstance(key, rsa.RSAPublicKey):
        if key.key_size < RSA_BITS_MIN:
            raise ValueError(f"an RSA key needs at least {RSA_BITS_MIN} bits")
        return frozenset(name for name in ALGORITHMS if name.startswith(("RS", "PS")))
    if isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name in _CURVES:
        return frozenset({_CURVES[key.curve.name]})
    if isinstance(key, ed25519.Ed25519PublicKey):
        return frozenset({"EdDSA"})
    raise ValueError(_NO_KEY)


class _KeySet(msgspec.Struct):
    keys: list[dict[str, Any]]


def keys_of_jwks(document: bytes) -> list[IssuerKey]:
    """The signature keys of a key set. Raises `ValueError` if the document is not a key set.

    Keys of other kinds are ignored (RFC 7517, section 5).
    """
    import jwt

    try:
        entries = msgspec.json.decode(document, type=_KeySet).keys
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(f"not a key set: {error}") from None
    if len(entries) > KEYS_MAX:
        raise ValueError(f"the key set has more than {KEYS_MAX} keys")
    keys = []
    for entry in entries:
        if entry.get("use", "sig") != "sig" or entry.get("alg") not in (None, *ALGORITHMS):
            continue
        with suppress(jwt.PyJWTError, ValueError, TypeError, KeyError):
            key = jwt.PyJWK(entry).key
            usable = _algorithms_of(key)
            keys.append(IssuerKey(key, usable & {entry["alg"]} if entry.get("alg") else usable))
    return keys


def signed_payload(token: str, keys: Sequence[IssuerKey], allowed: Sequence[str]) -> bytes | None:
    """The payload of a token that one of the keys has signed, else None.

    Raises `LoginRefused` if the text is not a JWT. Keys and URLs in its header are never used.
    """
    import jwt

    try:
        header = jwt.get_unverified_header(token)
    except jwt.PyJWTError, ValueError, RecursionError:
        raise LoginRefused("error parsing token: not a signed JWT in compact form") from None
    if "crit" in header:
        raise LoginRefused("error parsing token: critical header extensions are not supported")
    algorithm = header.get("alg")
    for key, algorithms in keys:
        if algorithm in allowed and algorithm in algorithms:
            with suppress(jwt.PyJWTError):
                return bytes(jwt.PyJWS().decode(token, jwt.Key.load(key, algorithm)))
    return None
