"""Releases and reads of configurations, through an agent with access control."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx

from support.access.guarded import ROOT, Guarded, guarded_agent
from support.timing.waiting import until


async def release(agent: Guarded, files: dict[str, str], **more: object) -> Any:
    body = {"Files": files, **more}
    return await agent.ok("PUT release/apply", body=body)


async def override(agent: Guarded, name: str, value: str, **more: object) -> Any:
    setting = {"Application": "web", "Name": name, "Value": value, **more}
    return await agent.ok("PUT release/apply", body={"Set": [setting], "Now": True})


async def get(agent: Guarded, target: str, token: str = ROOT, etag: str = "") -> httpx.Response:
    headers = {"X-Consul-Token": token, "If-None-Match": etag}
    return await agent.http.get(f"/v1/appconfig/{target}", headers=headers, timeout=60)


def after(answer: httpx.Response, wait: str = "1m") -> str:
    """The parameters of the blocking read that follows this answer."""
    return f"index={answer.headers['x-consul-index']}&wait={wait}"


@asynccontextmanager
async def client_of(server: Guarded, data_dir: Path) -> AsyncIterator[Guarded]:
    async with guarded_agent(
        arguments=(),
        data_dir=data_dir,
        node_name="client",
        retry_join=[f"127.0.0.1:{server.ports.serf_lan}"],
        performance={"rpc_hold_timeout": "200ms"},
    ) as client:
        await until(client.is_ready)
        yield client
