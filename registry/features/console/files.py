"""Serves the files of the web UI below `ui_config.content_path`.

The UI is a single page, `index.html`, which renders all views. So the agent returns that page for
every path that may begin with the name of a datacenter: `/ui/dc1/services/web`.

`registry/ui` has the sources of our UI. `registry/ui/built` has the files that are served.
`ui_config.dir` selects the directory of any other UI. Our UI has a strict Content-Security-Policy.
Other UIs may need scripts in their HTML or calls to other hosts, so they have to set their own
policy, in a `<meta>` element or with `http_config.response_headers`.
"""

import asyncio
import os
import re
import stat
from contextlib import suppress
from functools import cache
from hashlib import blake2b
from mimetypes import MimeTypes
from pathlib import Path
from typing import override

from starlette.datastructures import Headers
from starlette.exceptions import HTTPException
from starlette.responses import FileResponse, Response
from starlette.routing import Mount
from starlette.staticfiles import StaticFiles
from starlette.types import Scope

from registry.config.values import AgentConfig
from registry.config.web_ui import ui_path
from registry.http.api import HTML_TYPE, ApiRequest, ApiResponse, HttpError
from registry.http.dispatch.mounts import ApiRoute, AsgiCall
from registry.http.dispatch.pipeline import RequestPipeline
from registry.http.responses.public_paths import named_prefix, way_up

BUILT = Path(__file__).parents[2] / "ui" / "built"

PAGE = "index.html"

#: Browsers may only run, load and show what this agent serves.
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; "
    "font-src 'self'; connect-src 'self'; frame-src 'self'; base-uri 'self'; form-action 'none'; "
    "frame-ancestors 'self'"
)

_OUR_HEADERS = (
    ("Content-Security-Policy", POLICY),
    ("Referrer-Policy", "no-referrer"),
)

#: Prevents clickjacking: other sites cannot show the page in a frame. Browsers ignore this header
#: if a policy has `frame-ancestors`, so an operator can still allow framing.
_FOREIGN_HEADERS = (("X-Frame-Options", "SAMEORIGIN"),)

#: Names of our files in this directory contain a hash of the content.
_HASHED = "assets/"
_FOREVER = "public, max-age=31536000, immutable"

#: This element sets the base path of a page that was built for `/ui/`.
_BASE = b'<base href="/ui/">'

#: Placeholders in the page of Consul's own UI: the path, and whether access control, single sign-on
#: and namespaces exist. The three switches are always filled with "false".
_TEMPLATE = re.compile(rb"\{\{ ?if \.\w+ ?\}\}.*?\{\{ ?end ?\}\}|\{\{ ?\.(\w+) ?\}\}")

NOT_BUILT = f"The web UI is not built: there is no {PAGE} in registry/ui/built. Run `make ui`."


def route_of(pipeline: RequestPipeline) -> ApiRoute:
    """Return the route that serves the UI's files."""
    config = pipeline.agent.config
    mount = Mount(ui_path(config), UiFiles(config))

    async def serve(call: AsgiCall, request: ApiRequest) -> ApiResponse:
        # Handle HEAD like GET: `Content-Length` can only be computed by compressing the body.
        response = await call.response(mount.handle, request, method="GET")
        await call.wait_for_end()  # the handler closes the file after its last message
        response.is_file = True
        return response

    return ApiRoute(pipeline, mount, serve, ("GET", "HEAD"))


class UiFiles(StaticFiles):
    """Serves a UI's files with security and caching headers, and `index.html` for each view."""

    def __init__(self, config: AgentConfig) -> None:
        self._is_ours = not config.ui_config.dir
        self._directory = Path(config.ui_config.dir or BUILT)
        self._path = ui_path(config)
        super().__init__(directory=self._directory, check_dir=False)

    @override
    async def check_config(self) -> None:
        """Do not fail for a missing directory. `_page_for` reports that to the browser."""

    @override
    def get_path(self, scope: Scope) -> str:
        name: str = scope["path"].removeprefix(self._path)
        return name + PAGE if name == "" or name.endswith("/") else name

    @override
    async def get_response(self, path: str, scope: Scope) -> Response:
        if path != PAGE:
            with suppress(HTTPException, OSError):  # no such file
                return await super().get_response(path, scope)
        page = self._insert_path(await asyncio.to_thread(self._page_for, path), scope)
        tag = blake2b(page, digest_size=12).hexdigest()
        return self._tagged(Response(page, media_type=HTML_TYPE), tag, scope)

    @override
    def file_response(
        self,
        full_path: str | os.PathLike[str],
        stat_result: os.stat_result,
        scope: Scope,
        status_code: int = 200,
    ) -> Response:
        media_type = _media_type(self.get_path(scope))
        response = FileResponse(full_path, media_type=media_type, stat_result=stat_result)
        # Use ctime, not mtime: in some container images, all files have the same mtime.
        tag = f"{stat_result.st_ctime_ns:x}-{stat_result.st_size:x}"
        return self._tagged(response, tag, scope)

    def _tagged(self, response: Response, tag: str, scope: Scope) -> Response:
        """Add the ETag, caching and security headers. Answer 304 if the client's ETag matches."""
        if self.is_not_modified(Headers({"etag": f'"{tag}"'}), Headers(scope=scope)):
            response = Response(status_code=304)
        is_hashed = self._is_ours and self.get_path(scope).startswith(_HASHED)
        response.headers["ETag"] = f'W/"{tag}"'  # weak: the same file may be sent compressed
        response.headers["Cache-Control"] = _FOREVER if is_hashed else "no-cache"
        response.headers.update(dict(_OUR_HEADERS if self._is_ours else _FOREIGN_HEADERS))
        return response

    def _insert_path(self, page: bytes, scope: Scope) -> bytes:
        """Set the page's base URL to the UI's path, including any prefix of a reverse proxy.

        Our UI finds the API by removing `data-path` from the end of the base URL. Only our UI may
        get a relative base, because other UIs may not support that.
        """
        prefix = named_prefix(Headers(scope=scope), self._path)
        base = path = prefix + self._path
        if self._is_ours and not prefix:
            base = way_up(scope["raw_path"].count(b"/") - self._path.count("/"))
        page = page.replace(_BASE, f'<base href="{base}" data-path="{self._path}">'.encode(), 1)
        return _TEMPLATE.sub(lambda m: path.encode() if m[1] == b"ContentPath" else b"false", page)

    def _page_for(self, name: str) -> bytes:
        """Return `index.html` if `name` can be the path of a view, or raise `HttpError` 404.

        The path of a view begins with the name of a datacenter, which has no dot. A missing script
        must be a 404, not the page.
        """
        top = name.partition("/")[0]
        if name != PAGE and ("." in top or os.path.isdir(self._directory / top)):
            raise HttpError(404, f"The web UI has no file {name}")
        with suppress(OSError):
            path, found = self.lookup_path(PAGE)
            if found and stat.S_ISREG(found.st_mode):
                return Path(path).read_bytes()
        raise HttpError(404, NOT_BUILT if self._is_ours else f"ui_config.dir has no {PAGE}")


def _media_type(name: str) -> str:
    return _media_types().get(Path(name).suffix.lower(), "application/octet-stream")


@cache
def _media_types() -> dict[str, str]:
    """Return media types by suffix. The host's own table may be missing or wrong."""
    known = MimeTypes().types_map[True]
    return {**known, ".js": "text/javascript", ".woff2": "font/woff2"}
