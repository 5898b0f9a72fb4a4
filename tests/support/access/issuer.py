"""An issuer of JWTs with a new key, for tests of login."""

from __future__ import annotations

import time
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt.utils import base64url_decode, base64url_encode


class Issuer:
    """Signs with `key`; by default with a new one for ES256."""

    def __init__(self, algorithm: str = "ES256", key: Any = None) -> None:
        self._algorithm = algorithm
        self._key = key or ec.generate_private_key(ec.SECP256R1())
        public = self._key.public_key()
        self.pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
        self.jwk = jwt.get_algorithm_by_name(algorithm).to_jwk(public, as_dict=True)
        if isinstance(public, ec.EllipticCurvePublicKey):
            # PyJWT 2.8 drops leading zero bytes, which RFC 7518, section 6.2.1.2, requires.
            for name in "xy":
                padded = base64url_decode(self.jwk[name]).rjust((public.key_size + 7) // 8, b"\0")
                self.jwk[name] = base64url_encode(padded).decode()
        #: The `Config` of an auth method that trusts this issuer.
        self.config = {"JWTValidationPubKeys": [self.pem], "ClaimMappings": {"sub": "name"}}

    def token(self, subject: str = "web", issuer: str = "", **header: Any) -> str:
        """A JWT that is valid for an hour."""
        now_s = int(time.time())
        claims = {"sub": subject, "iat": now_s, "exp": now_s + 3600}
        claims |= {"iss": issuer} if issuer else {}
        return self.signed(claims, **header)

    def signed(self, claims: dict[str, Any], **header: Any) -> str:
        return jwt.encode(claims, self._key, self._algorithm, header)
