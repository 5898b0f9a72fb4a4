"""Endpoints that are loaded at their first request are routed like all others."""

import asyncio

from registry.http.app import build_routes, families
from registry.http.routing import Router
from registry.testing.serving import make_facade


def _outcome(router: Router, path: str) -> tuple[bytes | None, object]:
    return router.redirect(path.encode()), router.find(path)


async def test_each_first_request_finds_its_route() -> None:
    agent = make_facade()
    complete = Router(family.routes for family in families())
    for pattern in (endpoint.pattern for endpoint in complete.endpoints()):
        for path in (pattern, pattern + "x", "/" + pattern.rstrip("/")):
            router, _ = build_routes(agent)
            target, match = _outcome(router, path)
            if target is not None or match is None:
                await asyncio.gather(router.load(path), router.load(path))
            assert _outcome(router, path) == _outcome(complete, path)
