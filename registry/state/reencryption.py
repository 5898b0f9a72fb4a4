"""Replaces the ciphertexts of secrets, after their key was rotated.

The plaintexts stay the same, so this creates no config release and wakes no blocking read.
"""

import hashlib
from typing import override

import msgspec

from registry.state.acl.declarations import needs
from registry.state.base import Command, Transaction
from registry.state.secret_rows import SECRET_TABLES, SECRETS_INDEX


class NewCiphertext(msgspec.Struct, frozen=True, array_like=True):
    row: bytes
    old_digest: bytes  # SHA-256 of the old ciphertext, which `sealed` replaces
    sealed: bytes


class Reencrypt(Command[bytes], tag="secrets-reencrypt", frozen=True, kw_only=True):
    """Re-encrypt a few secrets with the current key, from the row `start` on.

    The caller sets only `start`, and the leader fills in the other fields. A secret that changes
    before the command is applied is skipped. Returns `next_start`.
    """

    start: bytes = b""
    ciphertexts: tuple[NewCiphertext, ...] = ()
    next_start: bytes = b""  # empty when no rows are left

    repeatable = True
    has_size_limits = False
    # The result and the errors may reveal key names. That is acceptable, because a caller with
    # `acl:write` could create a token that reads those keys.
    authorize = needs("acl", "write")

    @override
    def apply(self, tx: Transaction) -> bytes:
        for table in SECRET_TABLES:
            for new in self.ciphertexts:
                raw = tx.get(new.row) if new.row.startswith(table.prefix) else None
                if raw and hashlib.sha256(table.sealed(raw)).digest() == new.old_digest:
                    table.reseal(tx, new.row, raw, new.sealed)
                    tx.mark_changed(SECRETS_INDEX)
        return self.next_start
