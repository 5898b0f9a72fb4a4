"""Serves the files of the web UI below `ui_config.content_path`.

The UI is a single page, `index.html`, which renders all views. So the agent returns that page for
every path that may begin with the name of a datacenter: `/ui/dc1/services/web`.

`registry/ui` has the sources of our UI. `registry/ui/built` has the files that are served.
`ui_config.dir` selects the directory of any other UI. Our UI has a strict Content-Security-Policy.
Other UIs may need scripts in their HTML or calls to other hosts, so they have to set their own
policy, in a `<meta>` element or with `http_config.response_headers`.
"""

from __future__ import annotations

import asyncio
import os
import re
import stat
from functools import cache
from hashlib import blake2b
from mimetypes import MimeTypes
from pathlib import Path

from registry.config.values import AgentConfig
from registry.config.web_ui import ui_path
from registry.http.api import ApiRequest, ApiResponse, HttpError, Routes
from registry.http.public_paths import named_prefix, way_up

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
    ("X-Content-Type-Options", "nosniff"),
    ("Referrer-Policy", "no-referrer"),
)

#: Prevents clickjacking: other sites cannot show the page in a frame. Browsers ignore this header
#: if a policy has `frame-ancestors`, so the operator can allow it.
_FOREIGN_HEADERS = (("X-Frame-Options", "SAMEORIGIN"),)

#: Names of our files in this directory contain a hash of the content.
_HASHED = "assets/"
_FOREVER = "public, max-age=31536000, immutable"

#: This element sets the base path of a page that was built for `/ui/`.
_BASE = b'<base href="/ui/">'

#: Placeholders in the page of Consul's own UI: the path, and whether access control, single sign-on
#: and namespaces exist. This registry has none of them.
_TEMPLATE = re.compile(rb"\{\{ ?if \.\w+ ?\}\}.*?\{\{ ?end ?\}\}|\{\{ ?\.(\w+) ?\}\}")

NOT_BUILT = f"The web UI is not built: there is no {PAGE} in registry/ui/built. Run `make ui`."


def routes_of(config: AgentConfig) -> Routes:
    """Return the routes of the files. They are not part of the API document."""
    files = _Files(config)
    routes = Routes()
    for method in ("GET", "HEAD"):
        routes.add(method, ui_path(config))(files.answer)
    return routes


class _Files:
    def __init__(self, config: AgentConfig) -> None:
        self._is_ours = not config.ui_config.dir
        self._directory = Path(config.ui_config.dir or BUILT)
        self._path = ui_path(config)

    async def answer(self, request: ApiRequest) -> ApiResponse:
        return await asyncio.to_thread(self._answer, request)

    def _answer(self, request: ApiRequest) -> ApiResponse:
        """Return the file, or 304 if its tag is in `If-None-Match`."""
        name, known = request.argument, request.headers.get("if-none-match", "")
        if name == "" or name.endswith("/"):
            name += PAGE
        body = self._read(name)
        if body is None:
            name, body = PAGE, self._page_for(name)
        if name == PAGE:
            body = self._insert_path(body, request)
        # Weak, because the same file may be sent compressed.
        tag = f'W/"{blake2b(body, digest_size=12).hexdigest()}"'
        keep = _FOREVER if self._is_ours and name.startswith(_HASHED) else "no-cache"
        headers = [("ETag", tag), ("Cache-Control", keep)]
        headers += _OUR_HEADERS if self._is_ours else _FOREIGN_HEADERS
        if tag.removeprefix("W/") in known or known.strip() == "*":
            return ApiResponse(304, headers=headers)
        return ApiResponse(200, body, _media_type(name), headers, is_file=True)

    def _insert_path(self, page: bytes, request: ApiRequest) -> bytes:
        """Insert the path of the UI, as the browser knows it, into the page.

        Our UI takes what precedes `data-path` in its base for the prefix of the API. Other UIs may
        not expect a relative base.
        """
        prefix = named_prefix(request.headers, self._path)
        base = path = prefix + self._path
        if self._is_ours and not prefix:
            base = way_up(request.raw_target[0].count(b"/") - self._path.count("/"))
        page = page.replace(_BASE, f'<base href="{base}" data-path="{self._path}">'.encode(), 1)
        return _TEMPLATE.sub(lambda m: path.encode() if m[1] == b"ContentPath" else b"false", page)

    def _page_for(self, name: str) -> bytes:
        """Return the page if `name` may be a view of it. Raise `HttpError` 404 otherwise.

        The path of a view begins with the name of a datacenter, which has no dot. A missing script
        must be a 404, not the page.
        """
        top = name.partition("/")[0]
        if name != PAGE and ("." in top or os.path.isdir(self._directory / top)):
            raise HttpError(404, f"The web UI has no file {name}")
        page = self._read(PAGE)
        if page is None:
            raise HttpError(404, NOT_BUILT if self._is_ours else f"ui_config.dir has no {PAGE}")
        return page

    def _read(self, name: str) -> bytes | None:
        """Return the content of a file, or None if it does not exist inside the directory."""
        from starlette.staticfiles import StaticFiles  # late: it would delay the agent's start

        # Resolves links on each lookup, so an update may switch the directory to a new version.
        files = StaticFiles(directory=self._directory, check_dir=False)
        try:
            path, found = files.lookup_path(name)
            return Path(path).read_bytes() if found and stat.S_ISREG(found.st_mode) else None
        except (OSError, ValueError):  # no permission, or an invalid file name
            return None


def _media_type(name: str) -> str:
    kind = _media_types().get(Path(name).suffix.lower(), "application/octet-stream")
    return f"{kind}; charset=utf-8" if kind.startswith("text/") else kind


@cache
def _media_types() -> dict[str, str]:
    """Return media types by suffix. The host's own table may be missing or wrong."""
    known = MimeTypes().types_map[True]
    return {**known, ".js": "text/javascript", ".woff2": "font/woff2"}
