"""All routes of the API: the families of endpoints, the web UI, and those of plugins."""

from __future__ import annotations

from importlib import import_module
from pkgutil import iter_modules

from registry.agent.facade import AgentFacade
from registry.config.web_ui import serves_ui
from registry.http import acl, endpoints, openapi, ui
from registry.http.plugin_middleware import PluginMiddleware
from registry.http.plugin_routes import add_plugin_routes
from registry.http.routing import Router
from registry.http.ui import files, panels

_MODULES = [
    import_module(f"{package.__name__}.{module.name}")
    for package in (endpoints, acl, ui)
    for module in iter_modules(package.__path__)
]

#: The modules of these packages that have a `routes` table.
FAMILIES = tuple(module for module in _MODULES if hasattr(module, "routes"))


def build_routes(agent: AgentFacade) -> tuple[Router, PluginMiddleware | None]:
    """Return the router, and the plugins that run around its handlers, if there are any."""
    router = Router(family.routes for family in FAMILIES)
    router.include(openapi.routes_of(router))
    if serves_ui(agent.config):
        router.include(panels.pages_of(agent.config))
        router.include(files.routes_of(agent.config))
    middleware = None
    if (plugins := agent.plugins) is not None:
        plugins.ui_panels()  # load the panels now instead of during the first page request
        for route, problem in add_plugin_routes(router, plugins.http_routes()):
            plugins.refuse("registry_http_routes", route, str(problem))
        methods, around = plugins.auth_methods(), plugins.http_middleware()
        middleware = PluginMiddleware(methods, around) if methods or around else None
    return router, middleware
