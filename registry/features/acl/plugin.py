"""Adds the administration of access control to an agent."""

from types import ModuleType

from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig
from registry.hooks import SelfCheck, hookimpl
from registry.http.extensions import HttpExtension, HttpParts, http_hook
from registry.server.extensions import ServerExtension, ServerParts, server_hook
from registry.state.extensions import state_hook


@state_hook
def registry_state() -> list[ModuleType]:
    from registry.features.acl import consul_records
    from registry.features.acl.state import bootstrap, legacy, login, policies, tokens
    from registry.features.acl.state import explain as explain_state

    return [bootstrap, explain_state, legacy, login, policies, tokens, consul_records]


@server_hook
def registry_server(server: ServerParts) -> ServerExtension:
    from registry.features.acl.server import extension

    return extension(server)


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    if not config.acl.is_recording:
        return AgentExtension()
    from registry.features.acl.usage_reports import report_usage

    return AgentExtension(tasks=[lambda agent: report_usage(agent.acl)])


@hookimpl
def registry_self_checks() -> list[SelfCheck]:
    from registry.agent.self_checks.declaration import agent_check
    from registry.features.acl.self_check import LoginCheck, replication

    return [
        agent_check(name="acl-replication", run=replication, where="leader"),
        agent_check(name="logins", run=LoginCheck().run, where="leader"),
    ]


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    from registry.features.acl.http import (
        cluster,
        explain,
        legacy,
        login,
        oidc,
        policies,
        rules,
        templates,
        tokens,
    )

    modules = cluster, explain, legacy, login, oidc, policies, rules, templates, tokens
    return HttpExtension(routes=[module.routes for module in modules])
