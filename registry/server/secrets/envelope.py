"""The stored form of a secret."""

import msgspec

from registry.server.secrets.key_file import ID_BYTES


class Envelope(msgspec.Struct, frozen=True, array_like=True):
    service: str
    wrapped_key: bytes
    nonce: bytes
    ciphertext: bytes


decode_envelope = msgspec.msgpack.Decoder(Envelope).decode


def wrapping_key(service: str, wrapped_key: bytes) -> str:
    """Return the fingerprint of the key that wrapped a data key, or a plugin's service name."""
    return wrapped_key[:ID_BYTES].hex() if service == "file" else service
