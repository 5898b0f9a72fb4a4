"""The self-checks of the core."""

from __future__ import annotations

from registry.hooks import SelfCheck
from registry.server.server import Server


def core_checks(server: Server) -> list[SelfCheck]:
    """Each `run` receives the `AgentFacade`."""
    return []
