"""The key-value store, its sessions, and the keys of the plugin itself."""

from collections.abc import (
    Sequence,
)
from typing import Literal, Protocol

import msgspec

from registry.plugin_api.reads import Read
from registry.values.session import Session


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A key with its value. Bytes of a key that are not UTF-8 are surrogates, as in file names."""

    key: str
    value: bytes = b""
    flags: int = 0
    session: str = ""  # the id of the session that has locked the key
    lock_index: int = 0
    create_index: int = 0
    modify_index: int = 0


class KeyOperation(msgspec.Struct, frozen=True):
    """One operation of a transaction, with the verbs of `/v1/txn`.

    `index` is the modify index that "cas", "delete-cas" and "check-index" expect.
    """

    verb: Literal[
        "set", "cas", "lock", "unlock", "get", "get-tree", "delete", "delete-cas", "delete-tree",
        "check-index", "check-session", "check-not-exists",
    ]  # fmt: skip
    key: str
    value: bytes = b""
    flags: int = 0
    index: int = 0
    session: str = ""


class Keys(Protocol):
    """The key-value store."""

    def get(self, key: str) -> Read[Entry | None]: ...
    def list(self, prefix: str) -> Read[Sequence[Entry]]:
        """The entries with this prefix, in the order of their keys."""
        ...

    def keys(self, prefix: str, *, separator: str = "") -> Read[Sequence[str]]:
        """The keys with this prefix, each cut after the first `separator` that follows it."""
        ...

    async def put(self, key: str, value: bytes, *, flags: int = 0, cas: int | None = None) -> bool:
        """Write a value. Returns False if `cas` is not the key's modify index (0: no such key)."""
        ...

    async def delete(self, key: str, *, cas: int | None = None) -> bool:
        """Delete a key if it exists. Returns False if `cas` is not its modify index."""
        ...

    async def delete_tree(self, prefix: str) -> None: ...
    async def acquire(self, key: str, session: str, value: bytes = b"", *, flags: int = 0) -> bool:
        """Lock a key and write its value. Returns whether the session now holds the lock."""
        ...

    async def release(self, key: str, session: str, value: bytes = b"", *, flags: int = 0) -> bool:
        """Unlock a key and write its value. Returns whether the session held the lock."""
        ...

    async def transaction(self, operations: Sequence[KeyOperation]) -> Sequence[Entry]:
        """Run up to 128 operations atomically. Raises `TransactionFailed` if any of them fails.

        Returns the entries that were read or written. Only entries that were read have their value.
        """
        ...


class PluginStore(Protocol):
    """The plugin's own keys, which it shares with its instances on all agents of the datacenter.

    They are replicated and part of snapshots, but not in the key-value store. Entries have only
    `key`, `value` and `modify_index`. Beyond 1,024 keys or 1 MiB, `put` raises `CommandRefused`.
    """

    def get(self, key: str) -> Read[Entry | None]: ...
    def list(self, prefix: str = "") -> Read[Sequence[Entry]]:
        """The entries with this prefix, in the order of their keys."""
        ...

    async def put(self, key: str, value: bytes, *, cas: int | None = None) -> bool:
        """Write a value. Returns False if `cas` is not the key's modify index (0: no such key)."""
        ...

    async def delete(self, key: str, *, cas: int | None = None) -> bool:
        """Delete a key if it exists. Returns False if `cas` is not its modify index."""
        ...


class Sessions(Protocol):
    """Sessions, which hold locks. They need the permission "session" for the name of their node."""

    async def create(
        self,
        name: str = "",
        *,
        ttl_s: float = 0,
        lock_delay_s: float = 15,
        behavior: Literal["release", "delete"] = "release",
        checks: Sequence[str] = ("serfHealth",),
    ) -> Session:
        """Create a session on this node.

        The session ends when one of `checks` turns critical or is removed. With `ttl_s`, it also
        ends if it is not renewed in time. `lock_delay_s` is from 0 to 60.
        """
        ...

    async def renew(self, session_id: str) -> Session | None:
        """Restart the TTL. Returns None if the session has ended."""
        ...

    async def destroy(self, session_id: str) -> None: ...
    def get(self, session_id: str) -> Read[Session | None]: ...
    def list(self) -> Read[Sequence[Session]]: ...
