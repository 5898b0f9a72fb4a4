"""The private keys of plugins: `context.store`. No endpoint, change sink or validator sees them.

A server cannot know which plugin of a client agent sent a request, only its token. So the keys of
the plugin NAME need the `key` permissions for `_plugins/NAME/`, although they are not in the KV
store.
"""

from typing import Final, override

import msgspec

from registry.acl.permissions import Permissions
from registry.state.acl.declarations import unfiltered
from registry.state.base import Command, Query, Refused, Transaction
from registry.state.tables import Table, rows_under
from registry.state.topics import Topic
from registry.storage.keys import SEPARATOR, encode_part
from registry.storage.store import Reader
from registry.values.fields.bounds import Unsigned
from registry.values.text.quote import quote

#: Limits on each plugin's keys and bytes (keys plus values), which keep a listing short. `apply`
#: depends on them, so changing them needs a new command.
KEYS_MAX: Final = 1024
BYTES_MAX: Final = 1 << 20


class StoreEntry(msgspec.Struct, frozen=True, gc=False):
    """One key in a plugin's private store. `modify_index` is the index of its last change."""

    key: str
    value: bytes
    modify_index: int


class _Usage(msgspec.Struct, frozen=True, gc=False):
    """How much one plugin stores. The row is never deleted, so `modify_index` never falls."""

    keys: int = 0
    size: int = 0
    modify_index: int = 0


_ENTRIES: Table[StoreEntry] = Table("plugin-keys", StoreEntry)
_USAGE: Table[_Usage] = Table("plugin-usage", _Usage)


def rule_prefix(plugin: str) -> str:
    """The prefix that an ACL `key_prefix` rule must cover to give access to a plugin's store."""
    return f"_plugins/{plugin}/"


def _topic(plugin: str) -> Topic:
    return ("plugin-keys", plugin)


def _usage(reader: Reader, plugin: str) -> _Usage:
    return _USAGE.get(reader, plugin) or _Usage()


def _size(entry: StoreEntry | None) -> int:
    return 0 if entry is None else len(entry.key.encode()) + len(entry.value)


class StoreWrite(Command[bool], tag="plugin-store-write", frozen=True, kw_only=True):
    """Set a key, or delete it if `value` is None. Writing the same value again is not a change.

    Returns False if `index` is given and is not the key's modify index, which is 0 for a missing
    key.
    """

    plugin: str
    key: str
    value: bytes | None = None
    index: Unsigned | None = None

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("key", rule_prefix(self.plugin), "write")

    @override
    def apply(self, tx: Transaction) -> bool | Refused:
        old = _ENTRIES.get(tx, self.plugin, self.key)
        if self.index not in (None, old.modify_index if old else 0):
            return False
        if self.value == (old.value if old else None):
            return True
        new = None if self.value is None else StoreEntry(self.key, self.value, tx.index)
        usage = _usage(tx, self.plugin)
        keys = usage.keys + bool(new) - bool(old)
        size = usage.size + _size(new) - _size(old)
        if new is None:
            _ENTRIES.delete(tx, self.plugin, self.key)
        elif keys <= KEYS_MAX and size <= BYTES_MAX:
            _ENTRIES.put(tx, new, self.plugin, self.key)
        else:
            room = f"it holds at most {KEYS_MAX} keys and {BYTES_MAX} bytes"
            return Refused(f"the store of plugin {quote(self.plugin)} is full: {room}", "too-large")
        _USAGE.put(tx, _Usage(keys, size, tx.index), self.plugin)
        tx.touch(_topic(self.plugin))
        return True


def _authorize_read(query: StoreGet | StoreList, permissions: Permissions, reader: Reader) -> None:
    permissions.validate("key", rule_prefix(query.plugin), "read")


class StoreGet(Query[StoreEntry | None], tag="plugin-store-get", frozen=True, kw_only=True):
    """Read one key of a plugin's store, or None. The result's index covers the whole store."""

    plugin: str
    key: str

    authorize = _authorize_read
    visible = unfiltered

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (_topic(self.plugin),)

    @override
    def run(self, reader: Reader) -> tuple[int, StoreEntry | None]:
        entry = _ENTRIES.get(reader, self.plugin, self.key)
        return _usage(reader, self.plugin).modify_index, entry


class StoreList(Query[list[StoreEntry]], tag="plugin-store-list", frozen=True, kw_only=True):
    """The entries whose keys start with `prefix`, in key order."""

    plugin: str
    prefix: str = ""

    authorize = _authorize_read
    visible = unfiltered

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (_topic(self.plugin),)

    @override
    def run(self, reader: Reader) -> tuple[int, list[StoreEntry]]:
        start = encode_part(self.prefix).removesuffix(SEPARATOR)
        rows = rows_under(reader, _ENTRIES.key(self.plugin), start)
        entries = [_ENTRIES.decode(raw) for _, raw in rows]
        return _usage(reader, self.plugin).modify_index, entries
