"""The built-in key service: it wraps data keys with the keys in `secrets.key_file`.

Each line of the file is a key as `registry keygen` prints it. The first key wraps, and all keys
unwrap. A wrapped key starts with the id of its key, so that an error can name the missing key.
"""

import asyncio

from registry.errors import SecretUnavailable
from registry.runtime.key_files import key_file_error, read_keys

ID_BYTES = 8


async def wrap(data_key: bytes, path: str) -> bytes:
    """Encrypt a data key with the first key of the file (RFC 3394)."""
    return await asyncio.to_thread(_wrap, data_key, path)


async def unwrap(wrapped: bytes, path: str) -> bytes:
    return await asyncio.to_thread(_unwrap, wrapped, path)


def _wrap(data_key: bytes, path: str) -> bytes:
    from cryptography.hazmat.primitives.keywrap import aes_key_wrap  # slow to import

    key_id, key = next(iter(read_keys(path).items()))
    return key_id + aes_key_wrap(key, data_key)


def _unwrap(wrapped: bytes, path: str) -> bytes:
    from cryptography.hazmat.primitives.keywrap import InvalidUnwrap, aes_key_unwrap

    key_id = wrapped[:ID_BYTES]
    key = read_keys(path).get(key_id)
    if key is None:
        raise key_file_error(
            path, f"lacks the key whose SHA-256 starts with {key_id.hex()}; add that key"
        )
    try:
        return aes_key_unwrap(key, wrapped[ID_BYTES:])
    except InvalidUnwrap as error:
        raise SecretUnavailable("its data key is corrupt") from error
