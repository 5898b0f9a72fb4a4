"""Mutual proof of the gossip key inside TLS, which alone encrypts the connection.

    dialler                              acceptor
    PROOF_MARK, proof(binding) ───────>  finds the key of its keyring that fits
                               <───────  proof(binding)
    frames <──────────────────────────>  frames

The binding is different for each TLS connection (`TlsLayer.binding`). So a host in the middle that
has a certificate but not the key cannot pass a proof on, or use it again. Each side has its own
label, so a proof cannot be sent back either. Keys rotate as in `key_layer`.
"""

import hmac
from collections.abc import Sequence

from registry.errors import RemoteProtocolError
from registry.rpc.encryption.key_layer import derive
from registry.rpc.stream import Side

PROOF_MARK = b"\x84"

_PROOF_BYTES = 32


class KeyProof:
    """Proves inside TLS that both sides have the gossip key. On the accepting side, the caller must
    remove the leading `PROOF_MARK` byte."""

    def __init__(self, side: Side, keys: Sequence[bytes], binding: bytes) -> None:
        assert binding, "a proof without it would be valid on every connection"
        self._side = side
        self._keys = keys
        self._binding = binding
        self._received = self._held = self._opening = b""
        #: The gossip key that both sides have; empty until the peer's proof has arrived.
        self.key = b""
        if side is Side.DIALLER:
            self._opening = PROOF_MARK + self._proof(keys[0], side)

    def send(self, plain: bytes) -> bytes:
        """Return the bytes to write. `plain` is held back until the peer has proved the key."""
        opening, self._opening = self._opening, b""
        self._held += plain
        if not self.key:
            return opening
        plain, self._held = self._held, b""
        return opening + plain

    def receive(self, data: bytes) -> bytes:
        """Return the bytes that follow the peer's proof. Raises `RemoteProtocolError`."""
        if self.key:
            return data
        self._received += data
        if len(self._received) < _PROOF_BYTES:
            return b""
        data, self._received = self._received, b""
        handle = self._handle_answer if self._side is Side.DIALLER else self._handle_opening
        handle(data[:_PROOF_BYTES])
        return data[_PROOF_BYTES:]

    def _handle_opening(self, proof: bytes) -> None:
        for key in self._keys:
            if hmac.compare_digest(proof, self._proof(key, Side.DIALLER)):
                self._opening = self._proof(key, Side.ACCEPTOR)
                self.key = key
                return
        raise RemoteProtocolError("its gossip key is not in the keyring")

    def _handle_answer(self, proof: bytes) -> None:
        if not hmac.compare_digest(proof, self._proof(self._keys[0], Side.ACCEPTOR)):
            raise RemoteProtocolError("it does not have the gossip key")
        self.key = self._keys[0]

    def _proof(self, key: bytes, side: Side) -> bytes:
        return derive(key, b"bound " + side.value.encode(), self._binding)
