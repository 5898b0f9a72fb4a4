"""Runs remote jobs on an agent whose configuration allows them."""

from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    if config.disable_remote_exec:
        return AgentExtension()
    from registry.features.exec.jobs import run_jobs

    return AgentExtension(tasks=[run_jobs])
