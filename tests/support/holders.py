"""A guarded agent with further `acl` keys, and holders of tokens who use it."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

from registry.cli.main import main
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.guarded import ACL
from support.waiting import until

MASTER = "5ec2e700-aaaa-4bbb-8ccc-000000000001"
ROOT = {"X-Consul-Token": MASTER}


class Holder(NamedTuple):
    """A token, and the name of its policy."""

    accessor: str
    secret: str
    policy: str

    @property
    def headers(self) -> dict[str, str]:
        return {"X-Consul-Token": self.secret}


@asynccontextmanager
async def agent_with_acl(
    acl: Mapping[str, Any] | None = None,
    plugins: Mapping[str, object] | None = None,
    arguments: Sequence[str] = ("-dev",),
    **config: Any,
) -> AsyncIterator[InProcessAgent]:
    """Run an agent. The keywords are keys of its configuration."""
    tokens = {"master": MASTER, "agent": MASTER}
    config["acl"] = {**ACL, "tokens": tokens, **(acl or {})}
    async with agent_in_process(plugins, config=config, arguments=arguments) as agent:

        async def is_registered() -> bool:
            path = f"/v1/catalog/node/{agent.node.config.node_name}?stale"
            return '"Node"' in (await agent.http.get(path, headers=ROOT)).text

        await until(is_registered)
        yield agent


async def new_holder(agent: InProcessAgent, rules: str = "") -> Holder:
    """Create a token with one policy."""
    name = uuid.uuid4().hex
    policy = {"Name": name, "Rules": rules}
    (await agent.http.put("/v1/acl/policy", json=policy, headers=ROOT)).raise_for_status()
    made = await agent.http.put("/v1/acl/token", json={"Policies": [{"Name": name}]}, headers=ROOT)
    return Holder(made.json()["AccessorID"], made.json()["SecretID"], name)


async def run_command(agent: InProcessAgent, token: str, name: str, *words: str) -> int:
    """Run a command against the agent, and return its exit status."""
    flags = [f"-http-addr=127.0.0.1:{agent.node.config.ports.http}", f"-token={token}"]
    return await asyncio.to_thread(main, [*name.split(), *flags, *words])
