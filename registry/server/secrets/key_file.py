"""The built-in key service: it wraps data keys with the keys in `secrets.key_file`.

Each line of the file is a key as `registry keygen` prints it. The first key wraps, and all keys
unwrap. A wrapped key starts with the id of its key, so that an error can name the missing key.
"""

from __future__ import annotations

import asyncio
from base64 import b64decode
from pathlib import Path

from registry.errors import SecretUnavailable
from registry.values.fingerprints import fingerprint

_KEY_BYTES = 32
ID_BYTES = 8


def read_keys(path: str) -> dict[bytes, bytes]:
    """The keys of the file by id, in order. Raises `SecretUnavailable` if the file is invalid."""
    try:
        if not Path(path).is_file():
            raise _error(path, "is not a file; create it with: registry keygen")
        if Path(path).stat().st_mode & 0o006:
            raise _error(path, "is open to all users; use: chmod 600")
        lines = Path(path).read_bytes().splitlines()
    except OSError as error:
        raise _error(path, f"cannot be read: {error.strerror}") from error
    keys = {}
    for number, line in enumerate(lines, 1):
        if text := line.partition(b"#")[0].strip():
            key = _decoded(text)
            if len(key) != _KEY_BYTES:
                raise _error(path, f"line {number} is not {_KEY_BYTES} bytes in base64")
            keys[bytes.fromhex(fingerprint(key))] = key
    if not keys:
        raise _error(path, "has no key; create one with: registry keygen")
    return keys


async def wrap(data_key: bytes, path: str) -> bytes:
    """Encrypt a data key with the first key of the file (RFC 3394)."""
    return await asyncio.to_thread(_wrap, data_key, path)


async def unwrap(wrapped: bytes, path: str) -> bytes:
    return await asyncio.to_thread(_unwrap, wrapped, path)


def _wrap(data_key: bytes, path: str) -> bytes:
    from cryptography.hazmat.primitives.keywrap import aes_key_wrap  # late: it loads slowly

    key_id, key = next(iter(read_keys(path).items()))
    return key_id + aes_key_wrap(key, data_key)


def _unwrap(wrapped: bytes, path: str) -> bytes:
    from cryptography.hazmat.primitives.keywrap import InvalidUnwrap, aes_key_unwrap

    key_id = wrapped[:ID_BYTES]
    key = read_keys(path).get(key_id)
    if key is None:
        raise _error(path, f"lacks the key whose SHA-256 starts with {key_id.hex()}; add that key")
    try:
        return aes_key_unwrap(key, wrapped[ID_BYTES:])
    except InvalidUnwrap as error:
        raise SecretUnavailable("its data key is damaged") from error


def _decoded(text: bytes) -> bytes:
    try:
        return b64decode(text, validate=True)
    except ValueError:
        return b""


def _error(path: str, text: str) -> SecretUnavailable:
    return SecretUnavailable(f'secrets.key_file "{path}" {text}')
