"""The key-value store."""

import builtins
from typing import Any, Literal, overload, override

import httpx
import msgspec

from .changes import Changes, WatchFeed
from .connection import Connection, Watch, decode, path_of

KV = "/v1/kv"

_RECURSE = {"recurse": ""}


class Entry(msgspec.Struct, frozen=True, rename="pascal"):
    """A key with its value. `session` is the id of the session that has locked the key, or ""."""

    key: str
    modify_index: int
    flags: int = 0
    session: str = ""
    # The API sends null for an empty value.
    _value: bytes | None = msgspec.field(name="Value", default=None)

    @property
    def value(self) -> bytes:
        return self._value or b""

    @property
    def text(self) -> str:
        """The value as UTF-8."""
        return self.value.decode()

    @override
    def __repr__(self) -> str:
        # Leave out the value, which may be a secret.
        return f"Entry(key={self.key!r}, modify_index={self.modify_index})"


def entries_of(response: httpx.Response) -> list[Entry]:
    return [] if response.status_code == 404 else decode(response, list[Entry])


def entry_of(response: httpx.Response) -> Entry | None:
    return next(iter(entries_of(response)), None)


def encode_value(value: str | bytes) -> bytes:
    body = value.encode() if isinstance(value, str) else value
    if not isinstance(body, bytes):
        raise TypeError(f"a value must be str or bytes, not {type(value).__name__}")
    return body


def _prefix_path(prefix: str) -> str:
    return path_of(KV, prefix) if prefix else f"{KV}/"


class Keys:
    """Reads and writes keys. All methods raise `Refused`, and `Unavailable` after the timeout.

    A write whose outcome is unknown raises `Unavailable` at once: a second attempt could
    overwrite a later write of another client.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    async def get(self, key: str) -> Entry | None:
        """Return the entry, or None if the key does not exist."""
        return entry_of(await self._connection.request("GET", path_of(KV, key), accept=[404]))

    async def list(self, prefix: str = "") -> builtins.list[Entry]:
        """Return the entries whose keys start with `prefix`, sorted by key."""
        path = _prefix_path(prefix)
        return entries_of(await self._connection.request("GET", path, _RECURSE, accept=[404]))

    async def put(
        self, key: str, value: str | bytes, *, cas: int | None = None, flags: int = 0
    ) -> bool:
        """Write a key, and return whether it was written.

        With `cas`, the key is written only if that is its `modify_index`. With `cas=0`, it is
        written only if it does not exist.
        """
        body = encode_value(value)
        parameters = {"cas": cas, "flags": flags or None}
        answer = await self._connection.request("PUT", path_of(KV, key), parameters, body)
        return decode(answer, bool)

    async def delete(self, key: str, *, cas: int | None = None, recurse: bool = False) -> bool:
        """Delete a key, or with `recurse` all that start with it. `cas` works as in `put`."""
        parameters = {"cas": cas, "recurse": "" if recurse else None}
        return decode(await self._connection.request("DELETE", path_of(KV, key), parameters), bool)

    @overload
    def watch(self, key: str, *, recurse: Literal[False] = False) -> Changes[Entry | None]: ...

    @overload
    def watch(self, key: str, *, recurse: Literal[True]) -> Changes[builtins.list[Entry]]: ...

    def watch(self, key: str, *, recurse: bool = False) -> Changes[Any]:
        """Yield the result of `get` now and after each change; with `recurse`, that of `list`."""
        if recurse:
            watch = Watch(self._connection, _prefix_path(key), _RECURSE, accept=[404])
            return Changes(self._connection, WatchFeed(watch, entries_of))
        watch = Watch(self._connection, path_of(KV, key), {}, accept=[404])
        return Changes(self._connection, WatchFeed(watch, entry_of))
