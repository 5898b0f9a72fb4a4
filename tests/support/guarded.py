"""Agents with access control in the event loop of a test, and tokens for them."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import httpx

from registry.rpc.pool import Pool
from registry.rpc.stream import Hello
from registry.server.peers.calls import CallTarget
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.waiting import until

ROOT = "root"
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"master": ROOT, "agent": ROOT}}

_numbers = itertools.count()


class Issued(NamedTuple):
    secret: str
    accessor: str
    policy: str


def rules(**by_resource: str) -> str:
    """Prefix rules: `rules(key="app/:read")`. Several for one resource are separated by spaces."""
    return "\n".join(
        '{}_prefix "{}" {{ policy = "{}" }}'.format(resource, *each.split(":"))
        for resource, text in by_resource.items()
        for each in text.split()
    )


class Guarded:
    """Sends requests with a token to one agent."""

    def __init__(self, agent: InProcessAgent) -> None:
        self.agent, self.ports = agent, agent.node.config.ports

    async def send(self, line: str, token: str = ROOT, body: object = None) -> httpx.Response:
        method, path = line.split(" ")
        headers = {"X-Consul-Token": token}
        return await self.agent.http.request(method, f"/v1/{path}", headers=headers, json=body)

    async def ok(self, line: str, token: str = ROOT, body: object = None) -> Any:
        answer = await self.send(line, token, body)
        assert answer.status_code == 200, f"{line}: {answer.status_code} {answer.text}"
        return answer.json() if answer.content else None

    async def issue(self, text: str, **more: str) -> Issued:
        policy = await self.ok("PUT acl/policy", body={"Name": f"p{next(_numbers)}", "Rules": text})
        token = await self.ok("PUT acl/token", body={"Policies": [{"ID": policy["ID"]}], **more})
        return Issued(token["SecretID"], token["AccessorID"], policy["ID"])

    async def token(self, **by_resource: str) -> str:
        return (await self.issue(rules(**by_resource))).secret

    async def register(self, node: str, service: str, **more: object) -> None:
        check = {"Name": f"{service}-check", "ServiceID": service, "Status": "passing"}
        body = {"Node": node, "Address": "10.0.0.1", "Service": {"Service": service}}
        await self.ok("PUT catalog/register", body={**body, "Check": check, **more})

    async def is_ready(self) -> bool:
        answer = await self.send("GET catalog/nodes")
        return answer.is_success and bool(answer.json())

    @asynccontextmanager
    async def rpc(self) -> AsyncIterator[CallTarget]:
        """A stranger's connection to the server port."""
        pool = Pool(Hello(self.agent.node.config.datacenter, "stranger"))
        async with asyncio.TaskGroup() as group:
            running = group.create_task(pool.run())
            yield await pool.connect(f"127.0.0.1:{self.ports.server}")
            running.cancel()


@asynccontextmanager
async def guarded_agent(
    plugins: Mapping[str, object] | None = None,
    arguments: Sequence[str] = ("-dev",),
    data_dir: Path | None = None,
    selection: Mapping[str, object] | None = None,
    **config: object,
) -> AsyncIterator[Guarded]:
    """`selection` is the section `plugins` of the configuration."""
    settings = {"acl": ACL, "plugins": selection or {}, **config}
    async with agent_in_process(
        plugins, config=settings, arguments=arguments, data_dir=data_dir
    ) as agent:
        guarded = Guarded(agent)
        if "-dev" in arguments:
            await until(guarded.is_ready)
        yield guarded
