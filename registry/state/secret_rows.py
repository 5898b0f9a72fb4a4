"""Types with which a feature declares and reads the rows that hold its encrypted secrets."""

from collections.abc import Callable
from typing import Final, NamedTuple, override

import msgspec

from registry.state.base import Query, Transaction

#: The name under which the index of the last write of a secret is stored. That index is 0 if the
#: state has never held a secret.
SECRETS_INDEX: Final = "secrets"


class SecretValue(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A secret in the result of a `SecretsQuery`. A secret is never empty.

    The query returns only the ciphertext, `sealed`. The server replaces it by `plain` for a token
    that may read the secret. For any other token it leaves both empty.
    """

    plain: bytes = b""
    sealed: bytes = b""

    @override
    def __repr__(self) -> str:
        return "SecretValue(…)"


class SecretsQuery[T = object](Query[T], frozen=True, kw_only=True):
    """Base class of features' queries for secrets. They return `{name: (key, SecretValue)}`.

    The server decrypts each secret if the token has `read-secret` on its key. The query must not
    declare `kept`, because no cache may hold a decrypted secret.
    """


class SecretRows(NamedTuple):
    """Declares a table whose rows may hold encrypted secrets.

    A command that stores a new secret must call `mark_changed(SECRETS_INDEX)`.
    """

    name: str  # what operators call these rows, in the plural
    prefix: bytes
    #: Returns the ciphertext in the value of a row; empty if it has none.
    sealed: Callable[[bytes], bytes]
    #: Given a row's key and value, returns the key name for which its secret was encrypted.
    key: Callable[[bytes, bytes], bytes]
    #: Stores a new ciphertext of the same secret. Takes `tx`, the row's key and value, and the
    #: ciphertext.
    reseal: Callable[[Transaction, bytes, bytes, bytes], None]


#: The `SecretRows` of all state modules, in key order. `Schema.add` fills the list.
SECRET_TABLES: list[SecretRows] = []
