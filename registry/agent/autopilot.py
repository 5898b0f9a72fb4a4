"""Autopilot settings from the configuration. They apply until an operator sets others."""

from __future__ import annotations

from msgspec.structs import asdict

from registry.config.values import AgentConfig
from registry.state.operator import AutopilotSettings


def configured_autopilot(config: AgentConfig) -> AutopilotSettings:
    return AutopilotSettings(**asdict(config.autopilot))
