"""Replaces the ciphertexts of secrets, after their key was rotated.

The values stay the same, so this makes no release and wakes no reader.
"""

from __future__ import annotations

import hashlib

import msgspec

from registry.state.acl.declarations import needs
from registry.state.base import Command, Transaction
from registry.state.secret_rows import SECRET_TABLES, SECRETS_INDEX


class NewCiphertext(msgspec.Struct, frozen=True, array_like=True):
    row: bytes
    old_digest: bytes  # SHA-256 of the ciphertext that it replaces
    sealed: bytes


class Reencrypt(Command, tag="secrets-reencrypt", frozen=True, kw_only=True):
    """Encrypt a few secrets from the row `start` on with the present key. Returns `next_start`.

    The leader fills in the other fields. A secret that has changed since then is skipped.
    """

    start: bytes = b""
    ciphertexts: tuple[NewCiphertext, ...] = ()
    next_start: bytes = b""  # empty at the end

    repeatable = True
    has_size_limits = False
    # Its result and its errors name keys. `acl` write can make a token that reads them.
    authorize = needs("acl", "write")

    def apply(self, tx: Transaction) -> bytes:
        for table in SECRET_TABLES:
            for new in self.ciphertexts:
                raw = tx.get(new.row) if new.row.startswith(table.prefix) else None
                if raw and hashlib.sha256(table.sealed(raw)).digest() == new.old_digest:
                    table.reseal(tx, new.row, raw, new.sealed)
                    tx.mark_changed(SECRETS_INDEX)
        return self.next_start
