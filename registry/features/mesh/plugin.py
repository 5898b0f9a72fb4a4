"""Adds configuration entries and the CA roots."""

from types import ModuleType

from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig
from registry.http.extensions import HttpExtension, HttpParts, http_hook
from registry.state.extensions import state_hook


@state_hook
def registry_state() -> list[ModuleType]:
    from registry.features.mesh import consul_records, entries

    return [entries, consul_records]


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    from registry.features.mesh.gauges import entry_gauges
    from registry.features.mesh.metrics import METRICS

    return AgentExtension(state_gauges=[entry_gauges], metrics=METRICS)


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    from registry.features.mesh import ca_roots, entry_endpoints

    return HttpExtension(routes=[entry_endpoints.routes, ca_roots.routes])
