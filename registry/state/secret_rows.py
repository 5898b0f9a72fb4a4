"""Declares where the state has ciphertexts, so that a server can find the keys that they need."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from registry.state.base import Transaction


class SecretRows(NamedTuple):
    """Rows that may hold a secret. A command that stores a new one must mark `kv.SECRETS_INDEX`."""

    name: str  # what operators call these rows, in the plural
    prefix: bytes
    #: Returns the ciphertext in the value of a row; empty if it has none.
    sealed: Callable[[bytes], bytes]
    #: Takes a row and its value, and returns the name of the key to which the ciphertext is bound.
    key: Callable[[bytes, bytes], bytes]
    #: Takes a row, its value and a new ciphertext of the same secret, and stores that.
    reseal: Callable[[Transaction, bytes, bytes, bytes], None]
    #: Whether only reads of the past need these rows.
    is_history: bool = False


#: Those of all modules of the state, in the order of the store. `Schema.add` fills it.
SECRET_TABLES: list[SecretRows] = []
