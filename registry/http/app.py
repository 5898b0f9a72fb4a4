"""All routes of the API: the families of endpoints, the web UI, and those of plugins."""

from __future__ import annotations

from registry.agent.facade import AgentFacade
from registry.config.web_ui import serves_ui
from registry.http import openapi
from registry.http.acl import cluster, explain, legacy, login, policies, rules, templates, tokens
from registry.http.api import Routes
from registry.http.endpoints import (
    agent_checks,
    agent_info,
    agent_maintenance,
    agent_services,
    autopilot,
    ca_roots,
    catalog,
    config_entries,
    coordinate,
    event,
    health,
    keyring,
    kv,
    metrics,
    ok_to_stop,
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
from registry.http.ui import actions, console, files, panels, search
from registry.http.ui import catalog as ui_catalog

#: The routes that every agent serves.
TABLES: tuple[Routes, ...] = (
    agent_checks.routes,
    agent_info.routes,
    agent_maintenance.routes,
    agent_services.routes,
    autopilot.routes,
    ca_roots.routes,
    catalog.routes,
    config_entries.routes,
    coordinate.routes,
    event.routes,
    health.routes,
    keyring.routes,
    kv.routes,
    metrics.routes,
    ok_to_stop.routes,
    operator.routes,
    profiling.routes,
    query.routes,
    root.routes,
    session.routes,
    snapshot.routes,
    status.routes,
    stream.routes,
    txn.routes,
    cluster.routes,
    explain.routes,
    legacy.routes,
    login.routes,
    policies.routes,
    rules.routes,
    templates.routes,
    tokens.routes,
    actions.routes,
    ui_catalog.routes,
    console.routes,
    panels.routes,
    search.routes,
)


def build_routes(agent: AgentFacade) -> tuple[Router, PluginMiddleware | None]:
    """Return the router, and the plugins that run around its handlers, if there are any."""
    router = Router(TABLES)
    router.include(openapi.routes_of(router))
    if serves_ui(agent.config):
        router.include(panels.pages_of(agent.config))
        router.include(files.routes_of(agent.config))
    middleware = None
    if (plugins := agent.plugins) is not None:
        plugins.ui_panels()  # load the panels now instead of during the first page request
        if routes := plugins.http_routes():
            for route, problem in add_plugin_routes(router, routes):
                plugins.refuse("registry_http_routes", route, str(problem))
        methods, around = plugins.auth_methods(), plugins.http_middleware()
        middleware = PluginMiddleware(methods, around) if methods or around else None
    return router, middleware
