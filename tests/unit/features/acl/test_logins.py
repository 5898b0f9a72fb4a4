"""Login on a running server: plugins, forged commands, races and limits."""

import asyncio
import re
from hashlib import sha256
from types import ModuleType
from typing import Any

import httpx
import pytest

from registry.calls.base import with_token
from registry.calls.state import CommandCall
from registry.errors import Overloaded, PermissionDenied
from registry.features.acl import logins
from registry.features.acl.calls import LoginCall
from registry.features.acl.state.auth_methods import AclAuthMethod
from registry.features.acl.state.login import GROUP_MAX, CompleteLogin, Logout
from registry.hooks import LoginClaims, LoginType, hookimpl
from registry.values.acl import ServiceIdentity, Token
from support.access.guarded import AS_ROOT, ROOT, Guarded
from support.access.issuer import Issuer
from support.fixtures.options import Options
from tools.docs.manual import DOCS

pytestmark = pytest.mark.asyncio(loop_scope="module")

GUIDE = DOCS / "plugin-recipes.md"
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
            httpx.put(bearer_token, json={}, headers=AS_ROOT, trust_env=False).raise_for_status()
        return {"none": None, "true": True}.get(bearer_token, LoginClaims())


@pytest.fixture(scope="module")
def agent_options() -> Options:
    example = ModuleType("api_keys")
    (code,) = re.findall(r"```python\n(# api_keys\.py\n.*?)```", GUIDE.read_text(), re.DOTALL)
    exec(code, vars(example))
    return {"plugins": {"example": example, "unreliable": Unreliable()}, "tokens": {}}


async def put(agent: Guarded, kind: str, **body: Any) -> httpx.Response:
    return await agent.http.put(f"/v1/acl/{kind}", json=body, headers=AS_ROOT)


async def add_method(
    agent: Guarded,
    name: str,
    kind: str = "jwt",
    config: Any = ISSUER.config,
    bind: str = "web",
) -> Any:
    method = await put(agent, "auth-method", Name=name, Type=kind, Config=config)
    rule = await put(agent, "binding-rule", AuthMethod=name, BindType="service", BindName=bind)
    assert rule.is_success, (method.text, rule.text)
    return method.json()


async def login(agent: Guarded, method: str, bearer: str, **more: Any) -> httpx.Response:
    body = {"AuthMethod": method, "BearerToken": bearer, **more}
    return await agent.http.post("/v1/acl/login", json=body)


async def token_count(agent: Guarded, method: str) -> int:
    return len(
        (await agent.http.get(f"/v1/acl/tokens?authmethod={method}", headers=AS_ROOT)).json()
    )


async def test_registry_login_types(shared_agent: Guarded) -> None:
    """Uses the example of the guide."""
    invalid = await put(shared_agent, "auth-method", Name="keys", Type="api-key")
    assert invalid.text.startswith("Invalid Auth Method: Config.Owners must map")
    config = {"Owners": {sha256(b"sesame").hexdigest(): "shop"}}
    await add_method(shared_agent, "keys", "api-key", config, "${value.owner}")
    for _ in range(10):  # wrong keys do not suspend the plugin
        assert (await login(shared_agent, "keys", "wrong")).text == "unknown key"
    token = (await login(shared_agent, "keys", "sesame")).json()
    assert token["ServiceIdentities"] == [{"ServiceName": "shop"}]


async def test_a_failing_plugin_gives_no_token(shared_agent: Guarded) -> None:
    await add_method(shared_agent, "failing", "unreliable")
    for bearer in ("raise", "none", "true"):
        answer = await login(shared_agent, "failing", bearer)
        assert answer.text == "the auth method has failed; see the log of the leader"
    await login(shared_agent, "failing", "work")
    assert await token_count(shared_agent, "failing") == 1


async def test_a_change_during_the_login_refuses_it(shared_agent: Guarded) -> None:
    await add_method(shared_agent, "raced", "unreliable")
    answer = await login(
        shared_agent, "raced", f"{shared_agent.http.base_url}/v1/acl/auth-method/raced"
    )
    assert answer.text == "the auth method has changed during the login; try again"


async def test_an_agent_cannot_claim_a_login(shared_agent: Guarded) -> None:
    index = (await add_method(shared_agent, "claimed"))["ModifyIndex"]
    victim, other = [
        (await login(shared_agent, "claimed", ISSUER.token())).json() for _ in range(2)
    ]
    token = Token(auth_method="claimed", service_identities=(ServiceIdentity("bank"),))
    forged = CompleteLogin(token=token, method_index=index, rules=())
    async with shared_agent.rpc() as port:
        for command in (forged, Logout(accessor=victim["AccessorID"])):
            for secret in ("", other["SecretID"], ROOT):
                with pytest.raises(PermissionDenied):
                    await CommandCall(hop=1, command=command).send(with_token(port, secret))
    assert await token_count(shared_agent, "claimed") == 2


async def test_deleting_a_method_deletes_its_tokens(shared_agent: Guarded) -> None:
    for name, count in (("many", GROUP_MAX + 1), ("many-more", 1)):
        await add_method(shared_agent, name)
        for _ in range(count):
            (await login(shared_agent, name, ISSUER.token())).raise_for_status()
    await shared_agent.http.delete("/v1/acl/auth-method/MANY", headers=AS_ROOT)
    assert (
        await token_count(shared_agent, "many"),
        await token_count(shared_agent, "many-more"),
    ) == (0, 1)


async def test_limits_of_logins(shared_agent: Guarded, monkeypatch: pytest.MonkeyPatch) -> None:
    await add_method(shared_agent, "limited")
    long = "x" * (logins.BEARER_LENGTH_MAX + 1)
    assert (await login(shared_agent, "limited", long)).status_code == 413
    assert (
        await login(shared_agent, "limited", ISSUER.token(), Meta={"a": long})
    ).status_code == 413
    monkeypatch.setattr(logins, "VERIFYING_MAX", 1)
    await login(shared_agent, "limited", "refused")  # must give its place back
    call = LoginCall(auth_method="limited", bearer_token=ISSUER.token())
    async with shared_agent.rpc() as port:
        calls = [call.send(port) for _ in range(20)]
        results = await asyncio.gather(*calls, return_exceptions=True)
    assert {*map(type, results)} == {Token, Overloaded}


async def test_policies_and_templates_are_bound(shared_agent: Guarded) -> None:
    async def bind(**rule: Any) -> httpx.Response:
        return await put(shared_agent, "binding-rule", AuthMethod="bound", **rule)

    async def login(team: str) -> httpx.Response:
        body = {"AuthMethod": "bound", "BearerToken": ISSUER.token(team)}
        return await shared_agent.http.post("/v1/acl/login", json=body)

    config = ISSUER.config | {"ClaimMappings": {"sub": "team"}}
    method = {"Name": "bound", "Type": "jwt", "Config": config}
    unknown = await put(shared_agent, "auth-method", TokenNameFormat="${value.x}", **method)
    assert 'no variable "value.x"' in unknown.text
    await put(
        shared_agent, "auth-method", TokenNameFormat="${auth_method_name}-${value.team}", **method
    )
    await put(shared_agent, "policy", Name="teams/blue")
    await bind(BindType="policy", BindName="teams/${value.team}")
    assert (await login("red")).status_code == 403

    template = {"BindType": "templated-policy", "BindName": "builtin/service"}
    assert "name is required" in (await bind(**template)).text
    assert "no variable" in (await bind(**template, BindVars={"Name": "${value.x}"})).text
    assert (
        "cannot be set" in (await bind(BindType="node", BindName="a", BindVars={"Name": "a"})).text
    )
    variables = {"Name": "${value.team}"}
    shown = (await bind(**template, BindVars=variables)).json()["BindVars"]
    assert shown == variables | {"name": variables["Name"]}
    for edit in ({"Name": "other"}, {"name": "other"}):
        assert "send only one" in (await bind(**template, BindVars=shown | edit)).text
    token = (await login("Blue")).json()
    assert (token["Name"], token["Policies"][0]["Name"]) == ("bound-Blue", "teams/blue")
    assert token["TemplatedPolicies"] == [
        {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "blue", "name": "blue"}}
    ]
    assert "is invalid" in (await login('a" {} acl = "write')).text
    assert (
        "is invalid" in (await login("a_")).text
    )  # a valid name of a policy, but not of a service


@pytest.mark.parametrize(("kind", "is_shown"), [("kubernetes", True), ("ldap", False)])
async def test_readers_see_only_the_settings_of_built_in_types(kind: str, is_shown: bool) -> None:
    method = AclAuthMethod(type=kind, config='{"Host": "value"}')
    assert ("value" in method.without_secrets().config) == is_shown
