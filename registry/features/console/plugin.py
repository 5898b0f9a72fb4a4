"""Adds the backend of the web UI to the state and the HTTP API."""

from types import ModuleType

from registry.config.web_ui import serves_ui
from registry.http.extensions import HttpExtension, HttpParts, http_hook
from registry.state.extensions import state_hook


@state_hook
def registry_state() -> list[ModuleType]:
    from registry.features.console.state import availability, health, overview, search, times

    return [availability, health, overview, search, times]


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    from registry.features.console import panels
    from registry.features.console.endpoints import (
        catalog,
        health,
        leader,
        overview,
        search,
    )

    agent.plugins.ui_panels()  # load the panels now instead of during the first page request
    routes = [each.routes for each in (catalog, overview, search, panels, health, leader)]
    if not serves_ui(agent.config):
        return HttpExtension(routes=routes)
    from registry.features.console import files

    return HttpExtension(routes=[*routes, panels.pages_of(agent.config)], mounts=[files.route_of])
