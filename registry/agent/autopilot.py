"""Autopilot settings from the configuration. They apply until an operator sets others."""

from msgspec.structs import asdict, replace

from registry.config.values import AgentConfig
from registry.state.operator import NO_MIN_QUORUM, AutopilotSettings


def configured_autopilot(config: AgentConfig) -> AutopilotSettings:
    min_quorum = (config.autopilot.min_quorum or NO_MIN_QUORUM) if config.has_min_quorum else 0
    return AutopilotSettings(**asdict(replace(config.autopilot, min_quorum=min_quorum)))
