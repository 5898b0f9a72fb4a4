"""Encrypts values with AES-256-GCM under a data key, which a key service wraps.

Each encrypted value carries its wrapped data key. So the key service never sees a value, and it is
called once per data key, not once per value. The name of the secret is the associated data: an
encrypted value that is copied to another name cannot be decrypted.
"""

import asyncio
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from registry.errors import RegistryError, SecretUnavailable
from registry.hooks import KeyService
from registry.runtime.key_files import read_keys
from registry.server.secrets.calls import NeededKey, ServerKeys
from registry.server.secrets.envelope import Envelope, decode_envelope, wrapping_key
from registry.values.sizes.bounded_dict import BoundedDict
from registry.values.text.quote import quote

#: How many values one data key may encrypt. Random nonces allow 2^32 (NIST SP 800-38D).
USES_MAX: Final = 1 << 20
#: Most data keys that are cached in plain form. A leader creates a key at each start or reload.
DATA_KEYS_MAX: Final = 1024

_NONCE_BYTES = 12


class Encryptor:
    """Encrypts with the key service `service`. Decrypts with the service recorded in each value.

    `encrypt` and `decrypt` raise `SecretUnavailable`.
    """

    def __init__(self, services: Iterable[KeyService], service: str, key_file: str) -> None:
        self._services = {each.name: each for each in services}
        self._service = service
        self._key_file = key_file
        self._current: tuple[bytes, AESGCM] | None = None
        self._uses = 0
        self._wrapping = asyncio.Lock()
        self._ciphers = BoundedDict[tuple[str, bytes], AESGCM](DATA_KEYS_MAX)

    async def encrypt(self, key: bytes, plain: bytes) -> bytes:
        try:
            wrapped, cipher = await self._data_key()
        except RegistryError as error:
            raise SecretUnavailable(f"cannot encrypt {quote(key)}: {error}") from error
        nonce = os.urandom(_NONCE_BYTES)
        ciphertext = cipher.encrypt(nonce, plain, key)
        return msgspec.msgpack.encode(Envelope(self._service, wrapped, nonce, ciphertext))

    async def reencrypt(self, key: bytes, raw: bytes) -> bytes:
        """Return the secret encrypted with the current data key, or unchanged if it already is."""
        plain = await self.decrypt(key, raw)
        if self._current is not None and decode_envelope(raw).wrapped_key == self._current[0]:
            return raw
        return await self.encrypt(key, plain)

    async def decrypt(self, key: bytes, raw: bytes) -> bytes:
        try:
            envelope = decode_envelope(raw)
            return await self._decrypt(key, envelope)
        except RegistryError as error:
            raise SecretUnavailable(f"cannot decrypt {quote(key)}: {error}") from error
        except (InvalidTag, ValueError, msgspec.MsgspecError) as error:
            reason = "the value is corrupt, or the key service returned a wrong key"
            raise SecretUnavailable(f"cannot decrypt {quote(key)}: {reason}") from error

    async def try_keys(self, needed: Sequence[NeededKey]) -> ServerKeys:
        """Test which of the `needed` keys this server can use. This bypasses the cache of data
        keys, which could hide a missing key until the next restart."""
        loaded = await self._loaded()
        missing = {}
        for key in needed:
            try:
                for wrapped in key.samples:
                    await self._named(key.service).unwrap(wrapped, self._key_file)
            except RegistryError as error:
                missing[key.fingerprint] = str(error)
        encrypts = next(iter(loaded), "")
        if self._current is not None:
            encrypts = wrapping_key(self._service, self._current[0])
        return ServerKeys(encrypts=encrypts, loaded=loaded, missing=missing)

    async def _loaded(self) -> tuple[str, ...]:
        """Return the fingerprints of the loaded keys. The key for new secrets comes first."""
        found = [] if self._service == "file" else [self._service]
        if self._key_file:
            with suppress(SecretUnavailable):  # a plugin's file may have another format
                found += map(bytes.hex, await asyncio.to_thread(read_keys, self._key_file))
        return tuple(found)

    async def _data_key(self) -> tuple[bytes, AESGCM]:
        async with self._wrapping:
            if self._current is None or self._uses >= USES_MAX:
                service = self._named(self._service)
                data_key = AESGCM.generate_key(256)
                wrapped = await service.wrap(data_key, self._key_file)
                # Test the round trip, or a faulty key service could store secrets that can never be
                # read.
                if await service.unwrap(wrapped, self._key_file) != data_key:
                    raise SecretUnavailable(f'the key service "{service.name}" returns wrong keys')
                self._current = (wrapped, AESGCM(data_key))
                self._uses = 0
            self._uses += 1
            return self._current

    async def _decrypt(self, key: bytes, envelope: Envelope) -> bytes:
        name = envelope.service, envelope.wrapped_key
        cipher = self._ciphers.get(name) or AESGCM(
            await self._named(envelope.service).unwrap(envelope.wrapped_key, self._key_file)
        )
        plain = cipher.decrypt(envelope.nonce, envelope.ciphertext, key)
        self._ciphers[name] = cipher  # cached only after it has worked
        return plain

    def _named(self, name: str) -> KeyService:
        if name == "file" and not self._key_file:
            raise SecretUnavailable("set secrets.key_file or secrets.key_service on all servers")
        if name not in self._services:
            raise SecretUnavailable(f'no plugin of this server has the key service "{name}"')
        return self._services[name]
