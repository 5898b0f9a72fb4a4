"""All routes of the API: the families of endpoints, the web UI, and those of plugins."""

from __future__ import annotations

from registry.agent.facade import AgentFacade
from registry.config.web_ui import serves_ui
from registry.http import openapi
from registry.http.endpoints import (
    acl,
    agent_checks,
    agent_info,
    agent_maintenance,
    agent_services,
    autopilot,
    catalog,
    config_entries,
    coordinate,
    event,
    health,
    keyring,
    kv,
    operator,
    profiling,
    query,
    root,
    session,
    snapshot,
    status,
    stream,
    txn,
)
from registry.http.plugin_middleware import PluginMiddleware
from registry.http.plugin_routes import add_plugin_routes
from registry.http.routing import Router
from registry.http.ui import actions as ui_actions
from registry.http.ui import catalog as internal_ui
from registry.http.ui import console as ui_console
from registry.http.ui import files as ui_files
from registry.http.ui import panels
from registry.http.ui import search as ui_search
from registry.http.ui import summary as ui_summary

#: Modules with a `routes` table.
FAMILIES = (
    acl,
    agent_checks,
    agent_info,
    agent_maintenance,
    agent_services,
    autopilot,
    catalog,
    config_entries,
    coordinate,
    event,
    health,
    internal_ui,
    keyring,
    kv,
    operator,
    panels,
    profiling,
    query,
    root,
    session,
    snapshot,
    status,
    stream,
    txn,
    ui_actions,
    ui_console,
    ui_search,
    ui_summary,
)


def build_routes(agent: AgentFacade) -> tuple[Router, PluginMiddleware | None]:
    """Return the router, and the plugins that run around its handlers, if there are any."""
    router = Router(family.routes for family in FAMILIES)
    router.include(openapi.routes_of(router))
    if serves_ui(agent.config):
        router.include(panels.pages_of(agent.config))
        router.include(ui_files.routes_of(agent.config))
    middleware = None
    if (plugins := agent.plugins) is not None:
        plugins.ui_panels()  # load the panels now instead of during the first page request
        for route, problem in add_plugin_routes(router, plugins.http_routes()):
            plugins.refuse("registry_http_routes", route, str(problem))
        methods, around = plugins.auth_methods(), plugins.http_middleware()
        middleware = PluginMiddleware(methods, around) if methods or around else None
    return router, middleware
