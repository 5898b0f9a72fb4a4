"""Adds the timeline: its state, its endpoints, its topic of the stream and the leader's task."""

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
    from registry.plugin_api import Timeline


@state_hook
def registry_state() -> list[ModuleType]:
    from registry.features.timeline import commands, queries, storage

    return [storage, commands, queries]


@server_hook
def registry_server(server: ServerParts) -> ServerExtension:
    from registry.features.timeline.leader import record_events

    task = partial(record_events, server.state, server.settings.facts.node_name)
    return ServerExtension(leader_tasks=[task])


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    return AgentExtension(timeline=_timeline)


def _timeline(actor: Actor) -> Timeline:
    from registry.features.timeline.for_plugins import AgentTimeline

    return AgentTimeline(actor)


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    from registry.features.timeline.endpoints import feed, routes

    return HttpExtension(routes=[routes], feeds={"timeline": feed})
