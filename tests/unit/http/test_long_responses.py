"""Long responses are made in parts and in the background. Clients see no difference."""

from collections.abc import Awaitable, Callable
from typing import Any

import httpx
import msgspec
import pytest

from registry.features.console.endpoints import catalog
from registry.http.schemas.overviews import summary_object
from registry.http.server import HttpServer
from registry.runtime.background import Throttle
from registry.server import long_reads
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.catalog.commands import Register
from registry.state.catalog.summaries import ServiceSummary
from registry.state.kv import KvSet
from registry.state.lists.pages import Pages, encode_pages
from registry.state.results import pages_decoder
from registry.state.sessions import SessionCreate
from registry.testing.consensus import InstantBackend
from registry.testing.plain_http import plain_client
from registry.values.catalog import Check, Service

ROWS = 300

URLS = [
    "/v1/kv/t?recurse",
    "/v1/kv/t?recurse&pretty",
    "/v1/kv/t?keys",
    "/v1/kv/?keys&separator=/",
    "/v1/kv/none?recurse",
    "/v1/catalog/nodes",
    "/v1/catalog/services",
    "/v1/catalog/service/web?pretty",
    "/v1/health/service/web",
    "/v1/health/service/web?filter=Service.Port==7",
    "/v1/health/service/web?filter=Service.Port==7&pretty",
    "/v1/health/service/web?filter=Service.Port==7000",
    "/v1/health/service/web?filter=Service.Port==7000&pretty",
    "/v1/health/state/any",
    "/v1/internal/ui/nodes",
    "/v1/internal/ui/services",
    "/v1/internal/ui/services?filter=Service.Port!=7",
    "/v1/session/list",
]


class PagingBackend(InstantBackend):
    """Returns `Pages` to readers that accept them, once `pages` is set."""

    pages = False
    given = 0

    async def read(self, query: Query, options: ReadOptions, token: str = "") -> ReadResult:
        whole = msgspec.structs.replace(options, takes_pages=False)
        result = await super().read(query, whole)
        if not (self.pages and options.takes_pages and isinstance(result.value, list)):
            return result
        self.given += 1
        pages = Pages(pages_decoder(type(query)), encode_pages(result.value))
        return msgspec.structs.replace(result, value=pages)


async def filled() -> PagingBackend:
    backend = PagingBackend()
    for number in range(ROWS):
        value = "<&>\u2028".encode() * number
        await backend.write(KvSet(key="t/<\u2029%d>/x".encode() % number, value=value))
        service = Service(id="web", name="web", port=number, tags=("<a>", "b"))
        check = Check(check_id="up", name="up", status="passing", service_id="web")
        node = f"n{number}"
        await backend.write(
            Register(node=node, address="10.0.0.1", service=service, checks=(check,))
        )
        await backend.write(SessionCreate(id=f"11111111-2222-3333-4444-{number:012}", node=node))
    return backend


@pytest.mark.parametrize("encoding", ["identity", "gzip"])
async def test_a_long_response_is_the_same_as_a_short_one(
    serve: Callable[..., Awaitable[HttpServer]], encoding: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_reads, "FIRST_SLICE_S", 1000.0)
    backend = await filled()
    server = await serve(backend=backend)

    async def answer(client: httpx.AsyncClient, url: str) -> tuple[int, bytes, dict[str, Any]]:
        response = await client.get(url, headers={"Accept-Encoding": encoding})
        headers = dict(response.headers)
        assert ("content-encoding" in headers) is (encoding == "gzip" and bool(response.content))
        del headers["content-length"], headers["date"]  # gzip may split the body into other blocks
        return response.status_code, response.content, headers

    async with plain_client(f"http://127.0.0.1:{server.port}") as client:
        for url in URLS:
            backend.pages = False
            whole = await answer(client, url)
            backend.pages = True
            backend.given = 0
            assert await answer(client, url) == whole
            assert backend.given or url == "/v1/catalog/services", "it was no long answer"


async def test_long_summaries_are_made_with_pauses(
    serve: Callable[..., Awaitable[HttpServer]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Summaries may have very many node names. Encoding all would block the event loop."""
    backend = PagingBackend()
    backend.pages = True
    for name in ("a", "b", "c"):
        service = Service(id=name, name=name)
        await backend.write(Register(node="n1", address="10.0.0.1", service=service))
    server = await serve(backend=backend)
    done: list[str] = []

    def show_and_tell(summary: ServiceSummary) -> object:
        done.append("summary")
        return summary_object(summary)

    monkeypatch.setattr(catalog, "summary_object", show_and_tell)
    monkeypatch.setattr("registry.state.lists.pages.PAGE_BYTES", 1)  # one summary for each page
    monkeypatch.setattr("registry.runtime.background.LOOP_SLICE_S", -1.0)
    monkeypatch.setattr(Throttle, "step", lambda _: done.append("step"))
    async with plain_client(f"http://127.0.0.1:{server.port}") as client:
        found = (await client.get("/v1/internal/ui/services")).json()
    assert [each["Name"] for each in found] == ["a", "b", "c"]
    assert done[done.index("summary") :] == ["summary", *["summary", "step"] * 2]
