"""The `state` parameter of an OIDC login, which carries the pending login in encrypted form.

No server stores a pending login. So anonymous clients cannot fill any memory, and a new leader can
finish the logins that the former one started. The key comes from the client secret, which all
servers have.
"""

import hashlib
from base64 import urlsafe_b64encode
from collections import OrderedDict
from functools import lru_cache
from typing import TYPE_CHECKING, Final

import msgspec

from registry.features.jwt.oidc_settings import OidcSettings
from registry.hooks import LoginRefused

if TYPE_CHECKING:
    from cryptography.fernet import Fernet

#: The time that a person has to sign in at the provider.
STATE_TTL_S: Final = 600
#: Fernet accepts a state from a server whose clock is up to this far ahead.
_CLOCK_SKEW_S: Final = 60
#: The most finished logins that a leader remembers. Beyond that, logins are refused until older
#: states expire.
USED_STATES_MAX: Final = 100_000

_INVALID: Final = "the OIDC state is unknown, expired or already used; start the login again"


class PendingLogin(msgspec.Struct, frozen=True, array_like=True):
    redirect_uri: str
    nonce: str  # random; the ID token must repeat it
    code_verifier: str  # the random secret of PKCE (RFC 7636)
    client: bytes  # from `client_digest`
    meta: dict[str, str]


def client_digest(auth_method: str, client_nonce: str) -> bytes:
    """Return a hash that ties a `state` to its auth method and to the client that logs in."""
    return hashlib.sha256(msgspec.msgpack.encode([auth_method, client_nonce])).digest()


def seal(login: PendingLogin, settings: OidcSettings, now_s: float) -> str:
    """Encrypt a pending login into a `state` parameter. Call it in a thread."""
    state = _cipher(settings).encrypt_at_time(msgspec.msgpack.encode(login), int(now_s))
    return state.decode().rstrip("=")


def unseal(state: str, settings: OidcSettings, client: bytes, now_s: float) -> PendingLogin:
    """Decrypt this client's `state`, or raise `LoginRefused`. Call it in a thread."""
    from cryptography.fernet import InvalidToken

    padded = state.encode("ascii", "replace") + b"=" * (-len(state) % 4)
    try:
        data = _cipher(settings).decrypt_at_time(padded, STATE_TTL_S, int(now_s))
    except InvalidToken:
        raise LoginRefused(_INVALID) from None
    login = msgspec.msgpack.decode(data, type=PendingLogin)
    if login.client != client:
        raise LoginRefused("the OIDC state belongs to another ClientNonce or auth method")
    return login


def _cipher(settings: OidcSettings) -> Fernet:
    return _derived_cipher(settings.client_secret, f"{settings.discovery_url} {settings.client_id}")


@lru_cache(256)
def _derived_cipher(secret: str, salt: str) -> Fernet:
    from cryptography.fernet import Fernet
    from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

    # Scrypt is slow on purpose: any client can obtain an encrypted `state`, and use it to test
    # guesses of the client secret.
    key = Scrypt(salt.encode(), length=32, n=1 << 14, r=8, p=1).derive(secret.encode())
    return Fernet(urlsafe_b64encode(key))


class UsedStates:
    """Remembers finished logins until their states expire, so that no state is used twice."""

    def __init__(self) -> None:
        self._forget_s = OrderedDict[str, float]()  # nonce -> expiry time, oldest first

    def validate_unused(self, login: PendingLogin) -> None:
        if login.nonce in self._forget_s:
            raise LoginRefused(_INVALID)

    def add(self, login: PendingLogin, now_s: float) -> None:
        """Mark a state as used. Raises `LoginRefused` if it already is, or if there is no room."""
        self.validate_unused(login)
        while self._forget_s and next(iter(self._forget_s.values())) < now_s:
            self._forget_s.popitem(last=False)
        if len(self._forget_s) >= USED_STATES_MAX:
            raise LoginRefused("the leader has had too many OIDC logins; retry later")
        self._forget_s[login.nonce] = now_s + STATE_TTL_S + _CLOCK_SKEW_S + 1
