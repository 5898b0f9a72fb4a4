"""Encryption of gossip: the keyring, and the format of an encrypted message.

    version (1) | nonce (12) | ciphertext and tag (16)          AES-GCM, key of 16, 24 or 32 bytes

The first key of the ring is the primary. Only this key encrypts, but all keys decrypt. So a pool
can change its key without losing a message: install the new key on all members, make it the primary
on all, then remove the old key.

Source: gossip.md, sections 2.6 and 10.
"""

import secrets
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from registry.errors import Rejected, RemoteProtocolError

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

KEY_SIZES = (16, 24, 32)

#: Bytes that encryption adds to a message in version 1, the version that we send.
OVERHEAD_BYTES = 29

_NONCE_BYTES = 12
_TAG_BYTES = 16
_BLOCK_BYTES = 16

#: The two versions of the encryption format. Version 0 pads to whole blocks; only very old agents
#: send it, but every agent must read it.
PADDED, PLAIN = 0, 1


class Keyring:
    """The keys of a pool, primary first. It always has at least one key.

    `new_nonce` returns 12 bytes, which must not repeat under one key.
    """

    def __init__(
        self,
        keys: Iterable[bytes],
        new_nonce: Callable[[], bytes] = lambda: secrets.token_bytes(_NONCE_BYTES),
    ) -> None:
        self._ciphers: dict[bytes, AESGCM] = {}
        self._new_nonce = new_nonce
        for key in keys:
            self.install(key)
        if not self._ciphers:
            raise Rejected("a keyring needs at least one key")

    @property
    def keys(self) -> tuple[bytes, ...]:
        """All installed keys, with the primary key first."""
        return tuple(self._ciphers)

    def install(self, key: bytes) -> None:
        """Add a key. A key that is already installed keeps its position."""
        # Imported here, because pools without encryption do not need it.
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        if len(key) not in KEY_SIZES:
            raise Rejected("key size must be 16, 24 or 32 bytes")
        self._ciphers.setdefault(key, AESGCM(key))

    def use(self, key: bytes) -> None:
        """Make an installed key the primary."""
        if key not in self._ciphers:
            raise Rejected("Requested key is not in the keyring")
        self._ciphers = {key: self._ciphers[key], **self._ciphers}

    def remove(self, key: bytes) -> None:
        """Remove a key. Does nothing if it is not installed; raises `Rejected` for the primary."""
        if key == self.keys[0]:
            raise Rejected("Removing the primary key is not allowed")
        self._ciphers.pop(key, None)

    def encrypt(
        self,
        plaintext: bytes,
        *,
        associated: bytes | None = None,
        version: int = PLAIN,
        nonce: bytes | None = None,
    ) -> bytes:
        """Encrypt with the primary key. `associated` is AES-GCM's additional authenticated data."""
        nonce = nonce or self._new_nonce()
        assert len(nonce) == _NONCE_BYTES, "a nonce has 12 bytes"
        if version == PADDED:
            plaintext = _pad(plaintext)
        cipher = next(iter(self._ciphers.values()))
        return bytes([version]) + nonce + cipher.encrypt(nonce, plaintext, associated)

    def decrypt(self, payload: bytes, *, associated: bytes | None = None) -> bytes:
        """Return the plaintext. Raises `RemoteProtocolError` if no key of the ring fits."""
        from cryptography.exceptions import InvalidTag

        if len(payload) < 1 + _NONCE_BYTES + _TAG_BYTES or payload[0] not in (PADDED, PLAIN):
            raise RemoteProtocolError("this is not an encrypted message")
        nonce = payload[1 : 1 + _NONCE_BYTES]
        ciphertext = payload[1 + _NONCE_BYTES :]
        for cipher in self._ciphers.values():
            try:
                plaintext = cipher.decrypt(nonce, ciphertext, associated)
            except InvalidTag:
                continue
            return plaintext if payload[0] == PLAIN else _unpad(plaintext)
        raise RemoteProtocolError("no installed key could decrypt the message")


def encrypted_length(plaintext_length: int, version: int = PLAIN) -> int:
    """Return the length after encryption, which a stream needs beforehand for its header."""
    padding = _BLOCK_BYTES - plaintext_length % _BLOCK_BYTES if version == PADDED else 0
    return plaintext_length + padding + OVERHEAD_BYTES


def _pad(plaintext: bytes) -> bytes:
    count = _BLOCK_BYTES - len(plaintext) % _BLOCK_BYTES
    return plaintext + bytes([count]) * count


def _unpad(padded: bytes) -> bytes:
    count = padded[-1] if padded else 0
    if not 1 <= count <= _BLOCK_BYTES or padded[-count:] != bytes([count]) * count:
        raise RemoteProtocolError("the padding of an encrypted message is corrupt")
    return padded[:-count]
