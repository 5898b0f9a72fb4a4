"""Mutual authentication and encryption of a connection with the gossip key.

    dialler                                            acceptor
    MARK, public key A, proof(A) ───────────────────>  finds the key of its keyring that fits
                                 <───────────────────  public key B, proof(A, B, secret)
    records <───────────────────────────────────────>  records

A and B are new X25519 keys (RFC 7748): each is the challenge for the other side, and together they
give the secret. Proofs and the two record keys are HMAC-SHA256 under the gossip key, each with its
own label. The dialler's response to B is its first record, so a replayed opening leads nowhere. A
gossip key that leaks later does not decrypt recorded connections.

A record is its length in four bytes and AES-GCM ciphertext. The nonce is the number of the record,
so a changed, repeated or missing record ends the connection.

The dialler uses its primary key and the acceptor tries all of its keys, as gossip does. So
connections open at every step of a key rotation.
"""

import hmac
import itertools
from collections.abc import Sequence

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from registry.errors import RemoteProtocolError
from registry.rpc.stream import Side

MARK = b"\x81"

#: The most plain text in one record. This also limits how much an attacker can make us buffer.
RECORD_BYTES_MAX = 64 << 10

_PUBLIC_BYTES = _PROOF_BYTES = 32
_LENGTH_BYTES = 4
_NONCE_BYTES = 12
_TAG_BYTES = 16


class KeyLayer:
    """Encrypts one side of a connection with the gossip key. On the accepting side, the caller must
    remove the leading `MARK` byte."""

    def __init__(self, side: Side, keys: Sequence[bytes]) -> None:
        self._side = side
        self._keys = keys
        self._private = X25519PrivateKey.generate()
        self._public = self._private.public_key().public_bytes_raw()
        self._received = bytearray()
        self._held = self._opening = b""
        self._sent_count = itertools.count()
        self._received_count = itertools.count()
        #: The gossip key that both sides have; empty until the peer's proof has arrived.
        self.key = b""
        if side is Side.DIALLER:
            self._opening = MARK + self._public + derive(keys[0], b"opening", self._public)

    def send(self, plain: bytes) -> bytes:
        """Return the bytes to write. `plain` is held back until the peer has proved the key."""
        parts = [self._opening]
        self._opening = b""
        self._held += plain
        if self.key:
            plain, self._held = self._held, b""
            for at in range(0, len(plain), RECORD_BYTES_MAX):
                nonce = next(self._sent_count).to_bytes(_NONCE_BYTES)
                record = self._sending.encrypt(nonce, plain[at : at + RECORD_BYTES_MAX], None)
                parts += len(record).to_bytes(_LENGTH_BYTES), record
        return b"".join(parts)

    def receive(self, data: bytes) -> bytes:
        """Decrypt `data`, and return any complete plain text. Raises `RemoteProtocolError`."""
        self._received += data
        if not self.key:
            if len(self._received) < _PUBLIC_BYTES + _PROOF_BYTES:
                return b""
            handle = self._handle_answer if self._side is Side.DIALLER else self._handle_opening
            handle(self._take(_PUBLIC_BYTES), self._take(_PROOF_BYTES))
        return b"".join(iter(self._next_record, None))

    def _handle_opening(self, public: bytes, proof: bytes) -> None:
        for key in self._keys:
            if hmac.compare_digest(proof, derive(key, b"opening", public)):
                shared = public + self._public + self._secret(public)
                self._opening = self._public + derive(key, b"answer", shared)
                self._receiving, self._sending = _ciphers(key, shared)
                self.key = key
                return
        raise RemoteProtocolError("its gossip key is not in the keyring")

    def _handle_answer(self, public: bytes, proof: bytes) -> None:
        key = self._keys[0]
        shared = self._public + public + self._secret(public)
        if not hmac.compare_digest(proof, derive(key, b"answer", shared)):
            raise RemoteProtocolError("it does not have the gossip key")
        self._sending, self._receiving = _ciphers(key, shared)
        self.key = key

    def _secret(self, public: bytes) -> bytes:
        try:
            return self._private.exchange(X25519PublicKey.from_public_bytes(public))
        except ValueError as error:
            raise RemoteProtocolError("its public key is invalid") from error

    def _next_record(self) -> bytes | None:
        if len(self._received) < _LENGTH_BYTES:
            return None
        length = int.from_bytes(self._received[:_LENGTH_BYTES])
        if length > RECORD_BYTES_MAX + _TAG_BYTES:
            raise RemoteProtocolError(f"a record of {length} bytes is over the limit")
        if len(self._received) < _LENGTH_BYTES + length:
            return None
        del self._received[:_LENGTH_BYTES]
        nonce = next(self._received_count).to_bytes(_NONCE_BYTES)
        try:
            return self._receiving.decrypt(nonce, self._take(length), None)
        except InvalidTag as error:
            raise RemoteProtocolError("a record was changed or replayed") from error

    def _take(self, count: int) -> bytes:
        taken = bytes(self._received[:count])
        del self._received[:count]
        return taken


def _ciphers(key: bytes, shared: bytes) -> tuple[AESGCM, AESGCM]:
    """Return the ciphers for the records of the dialler and of the acceptor."""
    return AESGCM(derive(key, b"dialler", shared)), AESGCM(derive(key, b"acceptor", shared))


def derive(key: bytes, label: bytes, content: bytes) -> bytes:
    """Return 32 bytes that only a holder of `key` can compute. Each use has its own label."""
    return hmac.digest(key, b"registry-rpc 1 " + label + b"\0" + content, "sha256")
