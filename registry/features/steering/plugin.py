"""Adds drains and weights: their state, endpoints and API for plugins, and the leader's task."""

from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING

from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig
from registry.http.extensions import HttpExtension, HttpParts, http_hook
from registry.server.extensions import ServerExtension, ServerParts, server_hook
from registry.state.extensions import state_hook

if TYPE_CHECKING:
    from registry.agent.api.actor import Actor
    from registry.plugin_api import Drains


@state_hook
def registry_state() -> list[ModuleType]:
    from registry.features.steering import state, storage

    return [storage, state]


@server_hook
def registry_server(server: ServerParts) -> ServerExtension:
    from registry.features.steering.leader import expire

    return ServerExtension(leader_tasks=[partial(expire, server.state)])


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    return AgentExtension(drains=_drains)


def _drains(actor: Actor) -> Drains:
    from registry.features.steering.for_plugins import AgentDrains

    return AgentDrains(actor)


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    from registry.features.steering.endpoints import routes

    return HttpExtension(routes=[routes])
