"""A real server on a free port. Its backend commits at once."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from types import SimpleNamespace
from typing import Any

import httpx
import pytest

from registry.http.server import HttpServer
from registry.testing.api_server import make_facade, serving
from registry.testing.plain_http import plain_client


@pytest.fixture
async def serve() -> AsyncIterator[Callable[..., Awaitable[HttpServer]]]:
    """Return `await serve(config=..., server=...)`, which starts a server for this test."""
    async with AsyncExitStack() as stack:

        async def start(*, server: dict[str, Any] | None = None, **facade: Any) -> HttpServer:
            facade.setdefault("local", SimpleNamespace(services={}, checks={}))
            made = make_facade(**facade)
            return await stack.enter_async_context(serving(made, **(server or {})))

        yield start


@pytest.fixture
async def server(serve: Any) -> HttpServer:
    started: HttpServer = await serve()
    return started


@pytest.fixture
async def client(server: HttpServer) -> AsyncIterator[httpx.AsyncClient]:
    """A client that sends only the headers that the test sets, and no `Accept-Encoding`."""
    async with plain_client(f"http://127.0.0.1:{server.port}") as session:
        session.headers.clear()
        yield session
