"""Reads of the secrets of releases, and their encryption with a new key."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.appconfig.store.objects import OBJECTS, SECRET, Stored
from registry.state.acl.declarations import any_token, needs
from registry.state.base import Command, NeededStep, Transaction
from registry.state.kv import SECRETS_INDEX, SECRETS_TOPIC, SecretsQuery, SecretValue
from registry.state.level import RELEASE_LEVEL
from registry.storage.keys import decode_part
from registry.storage.store import Reader, prefix_stop

#: The secrets of one revision. A configuration has those of two.
SECRETS_MAX: Final = 256

_Secrets = dict[str, tuple[bytes, SecretValue]]


class ReadSecrets(SecretsQuery, tag="config-secrets", frozen=True, kw_only=True):
    """Each of these secrets that is still stored, by id, with its key.

    Its `plain` value is JSON. It is empty unless the token has `read-secret` on that key.
    """

    ids: tuple[str, ...]

    level = RELEASE_LEVEL
    authorize = any_token

    def run(self, reader: Reader) -> tuple[int, _Secrets]:
        wanted = (each for each in self.ids[: 2 * SECRETS_MAX] if each.startswith(SECRET))
        found = ((each, OBJECTS.get(reader, each)) for each in wanted)
        return 0, {each: (it.key, SecretValue(sealed=it.packed)) for each, it in found if it}

    def visible(self, permissions: Permissions, value: _Secrets) -> _Secrets:
        return {each: it for each, it in value.items() if permissions.allows("key", it[0], "read")}


def secrets_after(reader: Reader, after: str, limit: int) -> Iterator[tuple[str, Stored]]:
    """Yield the stored secrets whose id is greater than `after`."""
    first = OBJECTS.prefix + SECRET.encode()
    start = max(first, OBJECTS.key(after) + b"\0")
    for key, raw in reader.scan(start, prefix_stop(first), limit=limit):
        yield decode_part(key[len(OBJECTS.prefix) :]).decode(), OBJECTS.decode(raw)


class ReencryptSecrets(Command, tag="config-reencrypt", frozen=True, kw_only=True):
    """Encrypt the next few secrets with the present key. Returns their ids; none at the end."""

    after: str = ""
    #: The leader fills in the new ciphertexts, by id.
    sealed: dict[str, bytes] | None = None

    level = RELEASE_LEVEL
    repeatable = True
    authorize = needs("operator", "write")

    def apply(self, tx: Transaction) -> list[str]:
        for secret_id, packed in sorted((self.sealed or {}).items()):
            if (old := OBJECTS.get(tx, secret_id)) is not None:
                OBJECTS.put(tx, replace(old, packed=packed), secret_id)
                tx.mark_changed(SECRETS_INDEX, SECRETS_TOPIC)
        return sorted(self.sealed or ())


REENCRYPT: Final = NeededStep("encrypt secrets again", "appconfig", (ReencryptSecrets,))
