"""Plugins' panels for the web UI: the pages below `/ui/panels/`, and their list as JSON.

The plugin renders its panel for every request. The page may not run or load anything
(`panel_page.FRAME_POLICY`). If the panel fails, the page shows the error, with status 500. The
pages exist only if the agent serves the UI.
"""

from collections.abc import Iterator
from urllib.parse import quote

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.agent.facade import AgentFacade
from registry.config.values import AgentConfig
from registry.config.web_ui import serves_ui, ui_path
from registry.errors import RegistryError
from registry.features.console import panel_frame, panel_page
from registry.features.console.panel_page import PanelObject
from registry.hooks import PanelRequest
from registry.http import subjects
from registry.http.api import HTML_TYPE, ApiRequest, ApiResponse, HttpError, Routes
from registry.http.operations import ANY_TOKEN, ARGUMENT, EACH, OWN_NODE, Requires
from registry.plugins.isolation import IsolatedPanel

routes = Routes(is_namespaced=True)


@routes.get("/v1/internal/ui/panels", ANY_TOKEN)
async def panels(request: ApiRequest) -> list[PanelObject]:
    """List the panels that plugins add to the web UI.

    Empty if this agent does not serve the UI. Panels that the token can never see are left out.
    """
    found = _panels(request.agent) if serves_ui(request.agent.config) else ()
    permissions = await request.caller.permissions()
    return [
        shown for shown, panel in found if _may_show(panel, permissions, request.agent.node_name)
    ]


def _may_show(panel: IsolatedPanel, permissions: Permissions, node: str) -> bool:
    resource, name, access = panel.needs
    named = node if name == OWN_NODE else name
    return name in (ARGUMENT, EACH) or permissions.allows(resource, named, access)


def pages_of(config: AgentConfig) -> Routes:
    """Return the routes of the pages below `/ui/panels/`. The OpenAPI document omits them."""
    pages = Routes()
    pages.get(_base(config))(_page)
    return pages


def _base(config: AgentConfig) -> str:
    return f"{ui_path(config)}panels/"


def _panels(agent: AgentFacade) -> Iterator[tuple[PanelObject, IsolatedPanel]]:
    for panel in agent.plugins.ui_panels():
        plugin = panel.record.name
        path = f"{_base(agent.config)}{quote(plugin, safe='')}/{panel.slug}"
        yield PanelObject(plugin, panel.slug, panel.title, panel.page, path, panel.height_px), panel


async def _page(request: ApiRequest) -> ApiResponse:
    if request.argument == "frame":
        return _html_response(panel_frame.PAGE, panel_frame.POLICY)
    agent = request.agent
    found = list(_panels(agent))
    if not request.argument:
        # The list of panels also shows the state of the plugins, which needs agent read.
        await request.authorize(Requires("agent", OWN_NODE, "read"))
        # Make the links relative, so that they work behind a proxy with a path prefix.
        base = _base(agent.config)
        shown = [replace(each, path=each.path.removeprefix(base)) for each, _ in found]
        html = panel_page.listed(
            agent.node_name, request.caller.datacenter, shown, agent.plugins.report()
        )
        return _html_response(html, panel_page.LIST_POLICY)
    for each, panel in found:
        if request.argument == f"{each.plugin}/{panel.slug}":
            return await _render(request, each, panel)
    raise HttpError(404, f"there is no panel {request.argument}")


async def _render(request: ApiRequest, shown: PanelObject, panel: IsolatedPanel) -> ApiResponse:
    query: dict[str, str] = {}
    for name, value in request.query.pairs():
        query.setdefault(name, value)
    subject = query.pop("subject", "")
    theme = query.get("theme", "")
    if panel.page != "overview" and not subject:
        raise HttpError(400, f"this panel needs the name of a {panel.page} in ?subject=")
    query.pop("token", None)
    requires = Requires(*panel.needs)
    # `block_endpoints` and the audit log need to know which objects a request touches. For a panel
    # we cannot tell, so assume all the objects that its permission covers.
    shown_objects = subjects.of_permission(requires, subject)
    request.declare(each._replace(is_prefix=requires.name == EACH) for each in shown_objects)
    permissions = await replace(request, argument=subject).authorize(requires)
    try:
        context = await panel.record.context_for_request()
        html = await panel.draw(
            PanelRequest(context=context, subject=subject, query=query, permissions=permissions)
        )
    except RegistryError as error:
        failed = panel_page.failed(shown, str(error), theme)
        return _html_response(failed, panel_page.FRAME_POLICY, 500)
    return _html_response(panel_page.framed(shown.title, html, theme), panel_page.FRAME_POLICY)


def _html_response(html: str, policy: str, status: int = 200) -> ApiResponse:
    headers = [
        ("Content-Security-Policy", policy),
        ("Referrer-Policy", "no-referrer"),
        ("Cache-Control", "no-store"),
    ]
    return ApiResponse(status, html.encode("utf-8", "replace"), HTML_TYPE, headers)
