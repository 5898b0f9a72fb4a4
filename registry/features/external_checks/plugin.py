"""Adds external checks to an agent."""

from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig
from registry.hooks import SelfCheck, hookimpl
from registry.http.extensions import HttpExtension, HttpParts, http_hook
from registry.server.extensions import ServerExtension, ServerParts, server_hook


@server_hook
def registry_server(server: ServerParts) -> ServerExtension:
    from registry.features.external_checks.calls import ExternalChecksCall, HeartbeatCall
    from registry.features.external_checks.leader import ExternalChecks
    from registry.server.writes.steps import WriteStep
    from registry.state.catalog.commands import Register
    from registry.state.txn import Txn

    checks = ExternalChecks(server)
    return ServerExtension(
        calls={HeartbeatCall: checks.heartbeat, ExternalChecksCall: checks.describe},
        preparations=[WriteStep("probed", (Register, Txn), checks.keep_statuses)],
        essential_tasks=[checks.run],
    )


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    from registry.features.external_checks.endpoints import check_warnings
    from registry.features.external_checks.prober import run_prober

    tasks = [run_prober] if config.external_check_cidrs else []
    return AgentExtension(tasks=tasks, check_warnings=[check_warnings])


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    from registry.features.external_checks.endpoints import routes

    return HttpExtension(routes=[routes])


@hookimpl
def registry_self_checks() -> list[SelfCheck]:
    from registry.agent.self_checks.declaration import agent_check
    from registry.features.external_checks.self_check import checks_not_run

    return [agent_check(name="external-checks", run=checks_not_run, where="leader")]
