"""`context.store`: the private keys of one plugin."""

from collections.abc import Sequence

from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS
from registry.agent.api.actor import Actor
from registry.agent.api.arguments import value_bytes
from registry.plugin_api import Entry, Read
from registry.state.plugin_store import StoreEntry, StoreGet, StoreList, StoreWrite


class AgentStore:
    """Implements `registry.plugin_api.PluginStore`."""

    def __init__(self, actor: Actor, plugin: str) -> None:
        # A plugin need not declare the permission for its own keys. The servers still check the
        # token.
        self._actor = replace(actor, declared=lambda: ALL_PERMISSIONS)
        self._plugin = plugin

    def get(self, key: str) -> Read[Entry | None]:
        query = StoreGet(plugin=self._plugin, key=key)
        return self._actor.read(query, lambda: None, lambda found: _entry(found) if found else None)

    def list(self, prefix: str = "") -> Read[Sequence[Entry]]:
        query = StoreList(plugin=self._plugin, prefix=prefix)
        return self._actor.read(query, lambda: None, lambda found: [*map(_entry, found)])

    async def put(self, key: str, value: bytes, *, cas: int | None = None) -> bool:
        return await self._write(key, value_bytes(value), cas)

    async def delete(self, key: str, *, cas: int | None = None) -> bool:
        return await self._write(key, None, cas)

    async def _write(self, key: str, value: bytes | None, cas: int | None) -> bool:
        command = StoreWrite(plugin=self._plugin, key=key, value=value, index=cas)
        return await self._actor.write(command)


def _entry(stored: StoreEntry) -> Entry:
    return Entry(key=stored.key, value=stored.value, modify_index=stored.modify_index)
