"""An agent in the test's event loop that denies everything by default, and tokens for it."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import httpx

from registry.testing.in_process import InProcessAgent, agent_in_process
from support.waiting import until

ROOT = "secret-of-the-master"
#: Time limit for a condition, in seconds.
LIMIT_S = 20


@dataclass(frozen=True)
class ClosedAgent:
    running: InProcessAgent

    async def ask(self, token: str, request: str, body: Any = None) -> httpx.Response:
        """Send a request such as "GET /v1/kv/a", with `body` as JSON."""
        method, path = request.split()
        headers = {"X-Consul-Token": token}
        return await self.running.http.request(method, path, json=body, headers=headers)

    async def status(self, token: str, request: str, body: Any = None) -> int:
        return (await self.ask(token, request, body)).status_code

    async def root(self, request: str, body: Any = None) -> Any:
        """Return the JSON of a request with the master token, which must succeed."""
        answer = await self.ask(ROOT, request, body)
        assert answer.status_code == 200, answer.text
        return answer.json() if answer.content else None

    async def grant(self, *rules: str, secret: str = "") -> str:
        """Return a new token with rules such as `key:a:read`, `node_prefix::read`, `acl:read`."""
        secret = secret or str(uuid.uuid4())
        await self.root("PUT /v1/acl/policy", {"Name": secret[:8], "Rules": _hcl(rules)})
        await self.root(
            "PUT /v1/acl/token", {"SecretID": secret, "Policies": [{"Name": secret[:8]}]}
        )
        return secret

    async def change(self, token: str, *rules: str) -> None:
        """Replace the rules of a token from `grant`."""
        policy = await self.root(f"GET /v1/acl/policy/name/{token[:8]}")
        await self.root(
            f"PUT /v1/acl/policy/{policy['ID']}", {"Name": token[:8], "Rules": _hcl(rules)}
        )

    async def until(self, path: str, holds: Callable[[Any], object] = bool) -> Any:
        """Return the JSON of a path as soon as it meets the condition."""

        async def is_met() -> bool:
            answer = await self.ask(ROOT, f"GET {path}")
            return answer.status_code == 200 and bool(holds(answer.json()))

        await until(is_met)
        return await self.root(f"GET {path}")


def _hcl(rules: tuple[str, ...]) -> str:
    forms = {1: '{} = "{}"', 2: '{} "{}" {{ policy = "{}" }}'}
    return "\n".join(forms[rule.count(":")].format(*rule.split(":")) for rule in rules)


@asynccontextmanager
async def closed_agent(
    loaded: Mapping[str, object] | None = None,
    tokens: Mapping[str, str] | None = None,
    **config: Any,
) -> AsyncIterator[ClosedAgent]:
    """Run a development agent with these plugins, agent tokens and further configuration."""
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": ROOT, **(tokens or {})}}
    async with agent_in_process(loaded, config={"acl": acl, **config}) as running:
        agent = ClosedAgent(running)
        await agent.until("/v1/catalog/nodes")
        yield agent
