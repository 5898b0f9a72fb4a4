"""Adds prepared queries: their state, their endpoints, their failover and their names in DNS."""

from types import ModuleType

from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig
from registry.hooks import CallHandler, hookimpl
from registry.http.extensions import HttpExtension, HttpParts, http_hook
from registry.state.extensions import state_hook


@state_hook
def registry_state() -> list[ModuleType]:
    from registry.features.queries import consul_records, state

    return [state, consul_records]


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    from registry.features.queries.lookup import find_instances

    return AgentExtension(lookups={"query": find_instances})


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    from registry.features.queries.endpoints import routes

    return HttpExtension(routes=[routes])


@hookimpl
def registry_calls() -> list[CallHandler]:
    from registry.features.queries.execution import FailoverCall, fail_over

    return [CallHandler(name="failover", request=FailoverCall, answer=fail_over)]
