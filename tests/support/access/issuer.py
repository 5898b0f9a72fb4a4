"""An issuer of JWTs with a new key, for tests of login."""

import time
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat


class Issuer:
    """Signs with `key`; by default with a new one for ES256."""

    def __init__(self, algorithm: str = "ES256", key: Any = None) -> None:
        self._algorithm = algorithm
        self._key = key or ec.generate_private_key(ec.SECP256R1())
        public = self._key.public_key()
        self.pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
        self.jwk = jwt.get_algorithm_by_name(algorithm).to_jwk(public, as_dict=True)
        #: The `Config` of an auth method that trusts this issuer.
        self.config = {"JWTValidationPubKeys": [self.pem], "ClaimMappings": {"sub": "name"}}

    def token(self, subject: str = "web", issuer: str = "", **header: Any) -> str:
        """A JWT that is valid for an hour."""
        now_s = int(time.time())
        claims = {"sub": subject, "iat": now_s, "exp": now_s + 3600}
        claims |= {"iss": issuer} if issuer else {}
        return self.signed(claims, **header)

    def signed(self, claims: dict[str, Any], **header: Any) -> str:
        return jwt.encode(claims, jwt.Key.load(self._key, self._algorithm), headers=header)
