"""Holds the keys of one server, and decrypts or hides the secrets in the result of a read."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from registry.acl.permissions import Permissions
from registry.hooks import KeyService
from registry.state.secret_rows import SecretValue

#: Values that are decrypted in one iteration of the event loop.
_DECRYPTED_PER_ITERATION: Final = 16


class SecretSettings(msgspec.Struct, frozen=True):
    """The services that wrap the data keys of secrets."""

    services: Sequence[KeyService] = ()
    #: The name of the service for new secrets.
    service: str = "file"
    key_file: str = ""


class SecretKeeper:
    """Holds a server's `Encryptor`, and decrypts secrets for the tokens that may read them."""

    def __init__(self, settings: SecretSettings) -> None:
        self.configure(settings)
        self._decrypted = 0

    def configure(self, settings: SecretSettings) -> None:
        """Apply new settings. Cached data keys are dropped, so that a key rotation takes effect."""
        from registry.server.secrets.encryption import Encryptor  # loads cryptography

        self.encryptor = Encryptor(settings.services, settings.service, settings.key_file)

    async def revealed(
        self, found: Mapping[str, tuple[bytes, SecretValue]], permissions: Permissions
    ) -> dict[str, tuple[bytes, SecretValue]]:
        """Decrypt or hide each secret that a `SecretsQuery` found. Raises `SecretUnavailable`."""
        return {
            name: (key, await self._value(key, secret, permissions))
            for name, (key, secret) in found.items()
        }

    async def _value(
        self, key: bytes, secret: SecretValue, permissions: Permissions
    ) -> SecretValue:
        if not _may_read(permissions, key):
            return SecretValue()
        self._decrypted += 1
        if not self._decrypted % _DECRYPTED_PER_ITERATION:
            await asyncio.sleep(0)
        return SecretValue(await self.encryptor.decrypt(key, secret.sealed))


def _may_read(permissions: Permissions, key: bytes) -> bool:
    return permissions.allows("key", key, "read-secret")
