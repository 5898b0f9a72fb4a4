"""Adds the audit log to the HTTP pipeline, if `audit.enabled` is set."""

from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig
from registry.http.extensions import HttpExtension, HttpParts, http_hook


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    from registry.features.audit.metrics import METRICS

    return AgentExtension(metrics=METRICS)


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    if not agent.config.audit.enabled:
        return HttpExtension()
    from registry.features.audit.log import AuditLog

    return HttpExtension(interceptors=[AuditLog])
