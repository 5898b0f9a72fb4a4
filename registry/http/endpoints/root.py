"""`/` and `/robots.txt`, for browsers and crawlers."""

from registry.config.web_ui import serves_ui, ui_path
from registry.http.api import ApiRequest, ApiResponse, Routes, text_response
from registry.http.dispatch.routing import redirection
from registry.http.operations import PLAIN_TEXT, TEXT, SuccessResponse

routes = Routes()


ROBOTS = "User-agent: *\nDisallow: /\n"


@routes.add("HEAD", "/")  # for uptime monitors
@routes.add("OPTIONS", "/")
@routes.get(
    "/",
    PLAIN_TEXT,
    SuccessResponse(TEXT, "Redirect to the web UI, if it is enabled", 301, ("text/html",)),
)
async def index(request: ApiRequest) -> ApiResponse:
    """Return the name of the service."""
    config = request.agent.config
    if request.method == "OPTIONS" or not serves_ui(config):
        return text_response("Consul Agent")
    response = redirection(request.method, request.headers, b"/", ui_path(config))
    # Browsers store redirects. Without this header they would still use it after the UI has moved
    # or been disabled.
    response.headers.append(("Cache-Control", "no-cache"))
    return response


@routes.get("/robots.txt", PLAIN_TEXT)
async def robots(request: ApiRequest) -> ApiResponse:
    """Exclude crawlers."""
    return text_response(ROBOTS)
