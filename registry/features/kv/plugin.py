"""Adds versions of keys: their state, endpoints and leader task."""

from functools import partial
from types import ModuleType

from registry.http.extensions import HttpExtension, HttpParts, http_hook
from registry.server.extensions import ServerExtension, ServerParts, server_hook
from registry.state.extensions import state_hook


@state_hook
def registry_state() -> list[ModuleType]:
    from registry.features.kv.versions import commands, queries, restore_keys, storage

    return [storage, commands, restore_keys, queries]


@server_hook
def registry_server(server: ServerParts) -> ServerExtension:
    from registry.features.kv.versions.leader import tidy

    return ServerExtension(leader_tasks=[partial(tidy, server.state, server.settings.kv_versions)])


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    from registry.features.kv.versions.endpoints import routes

    return HttpExtension(routes=[routes])
