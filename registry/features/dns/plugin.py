"""Adds the DNS server, the query that only it needs, and the endpoint that explains it."""

from types import ModuleType

from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig
from registry.hooks import FrontEnd, SelfCheck, hookimpl
from registry.http.extensions import HttpExtension, HttpParts, http_hook
from registry.state.extensions import state_hook


@state_hook
def registry_state() -> list[ModuleType]:
    from registry.features.dns import names_below

    return [names_below]


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    from registry.features.dns.metrics import METRICS

    return AgentExtension(metrics=METRICS)


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    from registry.features.dns.endpoints import routes

    return HttpExtension(routes=[routes])


@hookimpl
def registry_front_ends() -> list[FrontEnd]:
    from registry.features.dns.server import DnsServer

    return [FrontEnd(name="dns", create=DnsServer)]


@hookimpl
def registry_self_checks() -> list[SelfCheck]:
    from registry.agent.self_checks.declaration import agent_check
    from registry.features.dns.self_check import dns_answers

    return [agent_check(name="dns", run=dns_answers)]
