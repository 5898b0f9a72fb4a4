"""Decides which values are secret, encrypts them in writes, decrypts or redacts them in reads.

A value is secret if the write says so, if its key has a configured prefix, or if the key holds a
secret already. The state itself refuses a plain value over a secret (`kv.put_entry`).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.errors import SecretUnavailable
from registry.hooks import KeyService
from registry.state.base import Command, Query, Refused, max_index
from registry.state.key_listings import KvList
from registry.state.kv import (
    SECRETS_INDEX,
    SECRETS_TOPIC,
    KvEntry,
    KvGet,
    KvPair,
    SecretsQuery,
    SecretValue,
    holds_secret,
    plain_value,
)
from registry.state.machine import StateMachine
from registry.state.pages import Pages, encode_pages
from registry.state.topics import ALL, Topic
from registry.state.txn import (
    VALUE_VERBS,
    KvOperation,
    KvResult,
    Txn,
    TxnOutcome,
    TxnRead,
    ValueWrite,
    value_writes,
)
from registry.values.quote import quote

#: The encoded name of the field `SecretValue.sealed`. A page without it has no secret.
_MARK: Final = b"\xa6sealed"

#: Values that are decrypted in one iteration of the event loop; the largest take 0.2 ms each.
_DECRYPTED_PER_ITERATION: Final = 16
#: Results of a transaction that are examined in one iteration of the event loop.
_RESULTS_PER_ITERATION: Final = 2048


@dataclass(frozen=True, slots=True)
class SecretSettings:
    """Which values are secret, and who wraps their data keys."""

    services: Sequence[KeyService] = ()
    #: The name of the service for new secrets.
    service: str = "file"
    key_file: str = ""
    prefixes: Sequence[str] = ()


class SecretKeeper:
    """The secret values of one server with access control."""

    def __init__(self, machine: StateMachine, settings: SecretSettings) -> None:
        self._reader = machine.reader
        #: False until there is a secret or a prefix. Reads and plain writes then skip the keeper.
        self.is_needed = bool(max_index(self._reader, SECRETS_INDEX))
        machine.topics.listen(self._note_changes)
        self.configure(settings)
        #: Keys whose secret is proposed but not yet applied, with the number of such writes.
        self._pending: Counter[bytes] = Counter()
        self._decrypted = 0

    def configure(self, settings: SecretSettings) -> None:
        """Drops all data keys, so that a rotated or removed key takes effect."""
        from registry.server.secrets.encryption import Encryptor  # loads cryptography

        self.encryptor = Encryptor(settings.services, settings.service, settings.key_file)
        self.prefixes = tuple(prefix.encode() for prefix in settings.prefixes)
        self.is_needed |= bool(self.prefixes)

    def _note_changes(self, topics: frozenset[Topic]) -> None:
        if SECRETS_TOPIC in topics or ALL in topics:
            self.is_needed |= bool(max_index(self._reader, SECRETS_INDEX))

    def secret_keys(self, command: Command) -> set[bytes]:
        """The keys for which a command writes a secret."""
        return {write.key for write in value_writes(command) if self._is_secret(write)}

    def has_secret_prefix(self, key: bytes) -> bool:
        return key.startswith(self.prefixes)

    def _is_secret(self, write: ValueWrite) -> bool:
        if isinstance(write.value, SecretValue):
            return True
        return bool(write.value) and (
            write.key.startswith(self.prefixes)
            or write.key in self._pending
            or holds_secret(self._reader, write.key)
        )

    async def propose(
        self,
        command: Command,
        permissions: Permissions,
        propose: Callable[[Command], Awaitable[Any]],
    ) -> Any:
        """Encrypt the secrets of a command and propose it. Raises `SecretUnavailable`."""
        keys = self.secret_keys(command)
        if refused := self.refusal(command, permissions):
            return refused
        self.is_needed = True
        self._pending.update(keys)
        try:
            return await propose(await self._encrypted(command, keys))
        finally:
            for key in keys:
                self._pending[key] -= 1
                if not self._pending[key]:
                    del self._pending[key]

    def refusal(self, command: Command, permissions: Permissions) -> Refused | None:
        """Refuses an empty secret, and a plain value over one that the token cannot read."""
        refusals = (self._refusal(write, permissions) for write in value_writes(command))
        return next(filter(None, refusals), None)

    def _refusal(self, write: ValueWrite, permissions: Permissions) -> Refused | None:
        key, value = write.key, write.value
        if isinstance(write, KvOperation) and write.verb not in VALUE_VERBS:
            return None  # `get` needs no permission, so a refusal would tell about a hidden key
        if isinstance(value, SecretValue):
            if not value.plain:  # probably a hidden secret that a client writes back
                return Refused(f"the secret for key {quote(key)} is empty", "bad-request")
        elif value and holds_secret(self._reader, key) and not _may_read(permissions, key):
            # The client has seen no value, and may have built the new one on that.
            text = f"key {quote(key)} holds a secret that this token cannot read"
            return Refused(f"Permission denied: {text}: to replace it, write a secret", "forbidden")
        return None

    async def _encrypted(self, command: Command, keys: set[bytes]) -> Command:
        async def encrypt(write: Any) -> Any:
            if not (value_writes(write) and write.value and write.key in keys):
                return write
            ciphertext = await self.encryptor.encrypt(write.key, plain_value(write.value))
            return replace(write, value=SecretValue(sealed=ciphertext))

        if isinstance(command, Txn):
            operations = [await encrypt(operation) for operation in command.operations]
            return replace(command, operations=tuple(operations))
        single: Command = await encrypt(command)
        return single

    async def revealed_outcome(self, outcome: TxnOutcome, permissions: Permissions) -> TxnOutcome:
        """Like `revealed`, for a transaction that has written."""
        try:
            return await self._outcome(outcome, permissions)
        except SecretUnavailable as error:
            raise SecretUnavailable(f"{error} (the transaction was applied)") from error

    async def revealed(self, asked: Query, value: Any, permissions: Permissions) -> Any:
        """A result with each secret decrypted or redacted. Raises `SecretUnavailable`."""
        if isinstance(asked, SecretsQuery):
            return {
                name: (key, await self._value(key, secret, permissions))
                for name, (key, secret) in value.items()
            }
        if not isinstance(asked, KvGet | KvList | TxnRead) or isinstance(value, Refused):
            return value
        reader = permissions if asked.reveals else None
        if isinstance(asked, KvGet):
            return value and await self._entry(asked.key, value, reader)
        if isinstance(value, TxnOutcome):
            return await self._outcome(value, reader)
        if isinstance(value, Pages):
            return await self._pages(value, reader)
        if not any(isinstance(entry.value, SecretValue) for _, entry in value):
            return value  # a copy would lose the cached JSON of its rows
        return await self._pairs(value, reader)

    async def _outcome(self, outcome: TxnOutcome, permissions: Permissions | None) -> TxnOutcome:
        results = list(outcome.results)
        for at, each in enumerate(results):
            if isinstance(each, KvResult) and isinstance(each.entry.value, SecretValue):
                results[at] = KvResult(
                    each.key, await self._entry(each.key, each.entry, permissions)
                )
            if not (at + 1) % _RESULTS_PER_ITERATION:
                await asyncio.sleep(0)
        return replace(outcome, results=tuple(results))

    async def _pages(self, pages: Pages, permissions: Permissions | None) -> Pages:
        pieces: list[bytes] = []
        for piece in pages.pieces:
            if _MARK in piece:
                pieces += encode_pages(
                    await self._pairs(Pages(KvList, [piece]).rows(), permissions)
                )
            else:
                pieces.append(piece)
            await asyncio.sleep(0)
        return Pages(KvList, pieces)

    async def _pairs(
        self, pairs: Iterable[KvPair], permissions: Permissions | None
    ) -> list[KvPair]:
        return [(key, await self._entry(key, entry, permissions)) for key, entry in pairs]

    async def _entry(self, key: bytes, entry: KvEntry, permissions: Permissions | None) -> KvEntry:
        if not isinstance(entry.value, SecretValue) or not entry.value.sealed:
            return entry
        return replace(entry, value=await self._value(key, entry.value, permissions))

    async def _value(
        self, key: bytes, secret: SecretValue, permissions: Permissions | None
    ) -> SecretValue:
        if permissions is None or not _may_read(permissions, key):
            return SecretValue()
        self._decrypted += 1
        if not self._decrypted % _DECRYPTED_PER_ITERATION:
            await asyncio.sleep(0)
        return SecretValue(await self.encryptor.decrypt(key, secret.sealed))


def _may_read(permissions: Permissions, key: bytes) -> bool:
    return permissions.allows("key", key, "read-secret")
