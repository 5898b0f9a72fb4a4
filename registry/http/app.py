"""All routes of the API: the families of endpoints, the web UI, and those of plugins."""

from __future__ import annotations

from functools import partial
from importlib import import_module
from pkgutil import iter_modules
from types import ModuleType

from registry.agent.facade import AgentFacade
from registry.config.web_ui import serves_ui
from registry.http import acl, endpoints, ui
from registry.http.api import Routes
from registry.http.plugin_middleware import PluginMiddleware
from registry.http.routing import Router

_MODULES = [
    f"{package.__name__.removeprefix('registry.http.')}.{module.name}"
    for package in (endpoints, acl, ui)
    for module in iter_modules(package.__path__)
]

#: Endpoints that many agents never serve. They are loaded at their first request, which saves
#: memory and time at the start. The starts of their paths -> the starts of their modules' names.
LATE: dict[tuple[str, ...], tuple[str, ...]] = {
    ("/v1/acl/", "/v1/internal/acl/"): ("acl.",),
    ("/v1/agent/", "/metrics"): ("endpoints.agent_info", "endpoints.metrics"),
    ("/v1/config",): ("endpoints.config_entries",),
    ("/v1/connect/", "/v1/agent/connect/"): ("endpoints.ca_roots",),
    ("/v1/coordinate/",): ("endpoints.coordinate",),
    ("/v1/event/",): ("endpoints.event",),
    ("/v1/internal/ui/",): ("ui.",),
    ("/v1/operator/",): (
        "endpoints.autopilot",
        "endpoints.keyring",
        "endpoints.ok_to_stop",
        "endpoints.operator",
    ),
    ("/v1/query",): ("endpoints.query",),
    ("/v1/session/",): ("endpoints.session",),
    ("/v1/snapshot",): ("endpoints.snapshot",),
    ("/v1/stream",): ("endpoints.stream",),
    ("/v1/txn",): ("endpoints.txn",),
}


def families(starts: tuple[str, ...] = ("",), but: tuple[str, ...] = ()) -> list[ModuleType]:
    """Import and return the modules with a `routes` table; the arguments select by name."""
    names = (name for name in _MODULES if name.startswith(starts) and not name.startswith(but))
    modules = (import_module(f"registry.http.{name}") for name in names)
    return [module for module in modules if hasattr(module, "routes")]


def _tables(starts: tuple[str, ...]) -> list[Routes]:
    return [family.routes for family in families(starts)]


def _document(router: Router) -> list[Routes]:
    from registry.http import openapi

    return [openapi.routes_of(router)]


def build_routes(agent: AgentFacade) -> tuple[Router, PluginMiddleware | None]:
    """Return the router, and the plugins that run around its handlers, if there are any."""
    late = tuple(start for starts in LATE.values() for start in starts)
    router = Router(family.routes for family in families(but=late))
    for paths, starts in LATE.items():
        router.defer(paths, partial(_tables, starts))
    router.defer(("/v1/openapi.json",), partial(_document, router))
    if agent.config.audit.enabled:
        router.load_now()  # the audit log needs the route of a path to hide the secrets in it
    if serves_ui(agent.config):
        from registry.http.ui import files, panels

        router.include(panels.pages_of(agent.config))
        router.include(files.routes_of(agent.config))
    middleware = None
    if (plugins := agent.plugins) is not None:
        plugins.ui_panels()  # load the panels now instead of during the first page request
        if routes := plugins.http_routes():
            from registry.http.plugin_routes import add_plugin_routes

            router.load_now()  # a plugin must not take a path of the core
            for route, problem in add_plugin_routes(router, routes):
                plugins.refuse("registry_http_routes", route, str(problem))
        methods, around = plugins.auth_methods(), plugins.http_middleware()
        middleware = PluginMiddleware(methods, around) if methods or around else None
    return router, middleware
