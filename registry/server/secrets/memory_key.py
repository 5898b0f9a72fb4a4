"""The key service of a `-dev` agent without a key file. Its key ends with the process."""

import os
from functools import cache

from registry.errors import SecretUnavailable
from registry.hooks import KeyService
from registry.server.secrets.keeper import SecretSettings


@cache
def in_memory() -> SecretSettings:
    """Return settings with a random key, which is the same after a reload."""
    key = os.urandom(32)

    async def wrap(data_key: bytes, _: str) -> bytes:
        from cryptography.hazmat.primitives.keywrap import aes_key_wrap  # slow to import

        return aes_key_wrap(key, data_key)

    async def unwrap(wrapped: bytes, _: str) -> bytes:
        from cryptography.hazmat.primitives.keywrap import InvalidUnwrap, aes_key_unwrap

        try:
            return aes_key_unwrap(key, wrapped)
        except InvalidUnwrap as error:
            raise SecretUnavailable("its key ended with an earlier -dev agent") from error

    return SecretSettings([KeyService(name="dev", wrap=wrap, unwrap=unwrap)], "dev")
