"""Login on a running server: plugins, forged commands, races and limits."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import sha256
from types import ModuleType
from typing import Any

import httpx
import pytest
import pytest_asyncio

from registry.calls.base import CallTarget, with_token
from registry.calls.state import CommandCall
from registry.errors import Overloaded, PermissionDenied
from registry.features.acl import logins
from registry.features.acl.calls import LoginCall
from registry.features.acl.state.login import GROUP_MAX, CompleteLogin, Logout
from registry.hooks import LoginClaims, LoginType, hookimpl
from registry.rpc.pool import Pool
from registry.rpc.stream import Hello
from registry.testing.in_process import InProcessAgent, agent_in_process
from registry.values.acl import ServiceIdentity, Token
from support.access.issuer import Issuer
from support.project.manual import DOCS

pytestmark = pytest.mark.asyncio(loop_scope="module")

GUIDE = DOCS / "plugin-recipes.md"
ROOT = {"X-Consul-Token": "root"}
ISSUER = Issuer()


class Unreliable:
    """A login type that does what the bearer token says."""

    @hookimpl
    def registry_login_types(self) -> list[LoginType]:
        return [LoginType(name="unreliable", value_names=lambda config: [], verify=self.verify)]

    def verify(self, config: Any, bearer_token: str) -> Any:
        if bearer_token == "raise":
            raise LookupError("a password")
        if bearer_token.startswith("http"):
            httpx.put(bearer_token, json={}, headers=ROOT, trust_env=False).raise_for_status()
        return {"none": None, "true": True}.get(bearer_token, LoginClaims())


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent() -> AsyncIterator[InProcessAgent]:
    example = ModuleType("api_keys")
    (code,) = re.findall(r"```python\n(# api_keys\.py\n.*?)```", GUIDE.read_text(), re.DOTALL)
    exec(code, vars(example))
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": "root"}}
    plugins = {"example": example, "unreliable": Unreliable()}
    async with agent_in_process(plugins, config={"acl": acl}) as running:
        yield running


@asynccontextmanager
async def server_port(agent: InProcessAgent) -> AsyncIterator[CallTarget]:
    """A connection like that of a client agent."""
    pool = Pool(Hello(datacenter="dc1", node="client"))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(pool.run())
        yield await pool.connect(f"127.0.0.1:{agent.node.config.ports.server}")
        running.cancel()


async def put(agent: InProcessAgent, kind: str, **body: Any) -> httpx.Response:
    return await agent.http.put(f"/v1/acl/{kind}", json=body, headers=ROOT)


async def add_method(
    agent: InProcessAgent,
    name: str,
    kind: str = "jwt",
    config: Any = ISSUER.config,
    bind: str = "web",
) -> Any:
    method = await put(agent, "auth-method", Name=name, Type=kind, Config=config)
    rule = await put(agent, "binding-rule", AuthMethod=name, BindType="service", BindName=bind)
    assert rule.is_success, (method.text, rule.text)
    return method.json()


async def login(agent: InProcessAgent, method: str, bearer: str, **more: Any) -> httpx.Response:
    body = {"AuthMethod": method, "BearerToken": bearer, **more}
    return await agent.http.post("/v1/acl/login", json=body)


async def token_count(agent: InProcessAgent, method: str) -> int:
    return len((await agent.http.get(f"/v1/acl/tokens?authmethod={method}", headers=ROOT)).json())


async def test_registry_login_types(agent: InProcessAgent) -> None:
    """Uses the example of the guide."""
    invalid = await put(agent, "auth-method", Name="keys", Type="api-key")
    assert invalid.text.startswith("Invalid Auth Method: Config.Owners must map")
    config = {"Owners": {sha256(b"sesame").hexdigest(): "shop"}}
    await add_method(agent, "keys", "api-key", config, "${value.owner}")
    for _ in range(10):  # wrong keys do not suspend the plugin
        assert (await login(agent, "keys", "wrong")).text == "unknown key"
    token = (await login(agent, "keys", "sesame")).json()
    assert token["ServiceIdentities"] == [{"ServiceName": "shop"}]


async def test_a_failing_plugin_gives_no_token(agent: InProcessAgent) -> None:
    await add_method(agent, "failing", "unreliable")
    for bearer in ("raise", "none", "true"):
        answer = await login(agent, "failing", bearer)
        assert answer.text == "the auth method has failed; see the log of the leader"
    await login(agent, "failing", "work")
    assert await token_count(agent, "failing") == 1


async def test_a_change_during_the_login_refuses_it(agent: InProcessAgent) -> None:
    await add_method(agent, "raced", "unreliable")
    answer = await login(agent, "raced", f"{agent.http.base_url}/v1/acl/auth-method/raced")
    assert answer.text == "the auth method has changed during the login; try again"


async def test_an_agent_cannot_claim_a_login(agent: InProcessAgent) -> None:
    index = (await add_method(agent, "claimed"))["ModifyIndex"]
    victim, other = [(await login(agent, "claimed", ISSUER.token())).json() for _ in range(2)]
    token = Token(auth_method="claimed", service_identities=(ServiceIdentity("bank"),))
    forged = CompleteLogin(token=token, method_index=index, rules=())
    async with server_port(agent) as port:
        for command in (forged, Logout(accessor=victim["AccessorID"])):
            for secret in ("", other["SecretID"], "root"):
                with pytest.raises(PermissionDenied):
                    await CommandCall(hop=1, command=command).send(with_token(port, secret))
    assert await token_count(agent, "claimed") == 2


async def test_deleting_a_method_deletes_its_tokens(agent: InProcessAgent) -> None:
    for name, count in (("many", GROUP_MAX + 1), ("many-more", 1)):
        await add_method(agent, name)
        for _ in range(count):
            (await login(agent, name, ISSUER.token())).raise_for_status()
    await agent.http.delete("/v1/acl/auth-method/MANY", headers=ROOT)
    assert (await token_count(agent, "many"), await token_count(agent, "many-more")) == (0, 1)


async def test_limits_of_logins(agent: InProcessAgent, monkeypatch: pytest.MonkeyPatch) -> None:
    await add_method(agent, "limited")
    long = "x" * (logins.BEARER_LENGTH_MAX + 1)
    assert (await login(agent, "limited", long)).status_code == 413
    assert (await login(agent, "limited", ISSUER.token(), Meta={"a": long})).status_code == 413
    monkeypatch.setattr(logins, "VERIFYING_MAX", 1)
    await login(agent, "limited", "refused")  # must give its place back
    call = LoginCall(auth_method="limited", bearer_token=ISSUER.token())
    async with server_port(agent) as port:
        calls = [call.send(port) for _ in range(20)]
        results = await asyncio.gather(*calls, return_exceptions=True)
    assert {*map(type, results)} == {Token, Overloaded}


async def test_policies_and_templates_are_bound(agent: InProcessAgent) -> None:
    async def bind(**rule: Any) -> httpx.Response:
        return await put(agent, "binding-rule", AuthMethod="bound", **rule)

    async def login(team: str) -> httpx.Response:
        body = {"AuthMethod": "bound", "BearerToken": ISSUER.token(team)}
        return await agent.http.post("/v1/acl/login", json=body)

    config = ISSUER.config | {"ClaimMappings": {"sub": "team"}}
    method = {"Name": "bound", "Type": "jwt", "Config": config}
    unknown = await put(agent, "auth-method", TokenNameFormat="${value.x}", **method)
    assert 'no variable "value.x"' in unknown.text
    await put(agent, "auth-method", TokenNameFormat="${auth_method_name}-${value.team}", **method)
    await put(agent, "policy", Name="teams/blue")
    await bind(BindType="policy", BindName="teams/${value.team}")
    assert (await login("red")).status_code == 403

    template = {"BindType": "templated-policy", "BindName": "builtin/service"}
    assert "name is required" in (await bind(**template)).text
    assert "no variable" in (await bind(**template, BindVars={"Name": "${value.x}"})).text
    assert (
        "cannot be set" in (await bind(BindType="node", BindName="a", BindVars={"Name": "a"})).text
    )
    variables = {"Name": "${value.team}"}
    assert (await bind(**template, BindVars=variables)).json()["BindVars"] == variables
    token = (await login("Blue")).json()
    assert (token["Name"], token["Policies"][0]["Name"]) == ("bound-Blue", "teams/blue")
    assert token["TemplatedPolicies"] == [
        {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "blue"}}
    ]
    assert "is invalid" in (await login('a" {} acl = "write')).text
    assert (
        "is invalid" in (await login("a_")).text
    )  # a valid name of a policy, but not of a service
