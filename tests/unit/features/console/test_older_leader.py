"""The console of an upgraded server works while the leader does not know its queries."""

from __future__ import annotations

from typing import Any

from registry.errors import RemoteProtocolError
from registry.state.base import Query, ReadOptions, ReadResult
from registry.testing.consensus import InstantBackend
from registry.testing.plain_http import plain_client


class OlderLeader(InstantBackend):
    async def read(self, query: Query, options: ReadOptions) -> ReadResult:
        if options.mode != "stale":
            raise RemoteProtocolError("not a query that this version knows")
        return await super().read(query, options)


async def test_an_upgraded_server_answers_from_its_own_state(serve: Any) -> None:
    server = await serve(backend=OlderLeader())
    of_ui = "health/services", "health/nodes", "health/triage", "search-catalog?text=a"
    async with plain_client(f"http://127.0.0.1:{server.port}") as client:
        for path in (*(f"internal/ui/{each}" for each in of_ui), "timeline", "timeline/checks"):
            assert (await client.get(f"/v1/{path}")).status_code == 200, path
        assert (await client.get("/v1/timeline?consistent")).status_code == 500
