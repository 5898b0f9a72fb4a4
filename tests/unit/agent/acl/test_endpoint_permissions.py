"""Access control of requests for what the agent holds itself."""

import asyncio

import pytest

from registry.http.api import ApiRequest, Routes
from registry.http.operations import EACH, Requires
from support.access.guarded import ROOT, Guarded, guarded_agent
from support.http_api.endpoints import TABLES

REGISTER = "PUT /v1/agent/service/register"
#: Time limit for a condition, in seconds.
LIMIT_S = 20
TOKENS = {"agent": ROOT, "agent_master": "secret-towel", "replication": "secret-copier"}

pytestmark = pytest.mark.agent(
    tokens=TOKENS,
    service={"name": "payroll", "id": "s1", "token": ROOT, "check": {"ttl": "1h"}},
    check={"name": "disk", "ttl": "1h"},
)


def test_an_endpoint_of_the_agent_cannot_omit_its_permission() -> None:
    async def forgetful(request: ApiRequest) -> None:
        """Do something."""

    with pytest.raises(TypeError, match="must declare its permission"):
        Routes().put("/v1/agent/new")(forgetful)


async def test_no_operation_serves_a_token_without_permissions(agent: Guarded) -> None:
    await agent.ok("PUT /v1/event/fire/payroll")
    token = await agent.token()
    asked = 0
    tables = (item for routes in TABLES for item in routes.table.items())
    for pattern, method, route in ((path, *item) for path, each in tables for item in each.items()):
        guard = route.operations[0].requires if route.operations else None
        if not isinstance(guard, Requires):
            continue
        name = ("service:s1" if "/check/" in pattern else "s1") if pattern.endswith("/") else ""
        bodies = {
            "check/register": {"Name": "x", "TTL": "1h"},
            "check/update/": {"Status": "passing"},
        }
        body = bodies.get(pattern.removeprefix("/v1/agent/"), {"Name": "x"})
        request = f"{method} {pattern}{name}" + "?enable=true" * ("maintenance" in pattern)
        answer = await agent.send(request, token, body)
        if answer.status_code == 200:
            assert (method, guard.name, len(answer.json())) == ("GET", EACH, 0), request
        else:
            assert answer.status_code == 403 or "denied" in answer.text, request
        assert "payroll" not in f"{answer.text} {answer.headers}", request
        assert (await agent.send(request, "unknown", body)).text == "ACL not found", request
        asked += 1
    assert asked > 30


async def test_an_operation_for_any_token_rejects_only_an_unknown_token(agent: Guarded) -> None:
    tokens = ("", await agent.token(), "unknown")
    assert [await agent.status("GET /v1/agent/version", each) for each in tokens] == [200, 200, 403]


async def test_a_registration_cannot_take_over_the_records_of_others(agent: Guarded) -> None:
    token = await agent.token(service="=web:write")
    assert await agent.status(REGISTER, token, {"Name": "web"}) == 200
    assert await agent.status(REGISTER, token, {"Name": "web", "ID": "s1"}) == 403
    proxy = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "payroll"}}
    assert await agent.status(REGISTER, token, {"Name": "web", **proxy}) == 403
    for taken in (
        "disk",
        "service:s1",
        "SERFHEALTH",
        "_node_maintenance",
        "_service_maintenance:s1",
    ):
        service = {"Name": "web", "Check": {"CheckID": taken, "TTL": "1h"}}
        assert await agent.status(REGISTER, token, service) == 403
        check = {"Name": taken, "TTL": "1h", "ServiceID": "web"}
        assert await agent.status("PUT /v1/agent/check/register", token, check) == 403
    assert (await agent.send("GET /v1/agent/health/service/id/web", token)).json()["Checks"] == []


async def test_waits_and_streams_end_when_permissions_are_revoked(agent: Guarded) -> None:
    token = await agent.token(agent=":read", service="=payroll:read", event="=e:read")
    await agent.ok("PUT /v1/event/fire/e")
    index = (await agent.send("GET /v1/event/list", token)).headers["X-Consul-Index"]
    known = (await agent.ok("GET /v1/agent/service/s1"))["ContentHash"]
    async with asyncio.timeout(LIMIT_S), asyncio.TaskGroup() as group:
        service = group.create_task(agent.status(f"GET /v1/agent/service/s1?hash={known}", token))
        events = group.create_task(agent.send(f"GET /v1/event/list?index={index}", token))
        async with agent.http.stream("GET", f"/v1/agent/monitor?token={token}") as log:
            ended = group.create_task(log.aread())
            await agent.token()  # the permissions of another token end nothing
            assert not any(task.done() for task in (service, events, ended))
            await agent.change(token)
            await ended
        async with agent.http.stream("GET", "/v1/agent/monitor?token=secret-towel") as log:
            await agent.ok("PUT /v1/agent/token/agent_master", body={"Token": "new"})
            await log.aread()
    assert (service.result(), events.result().json(), log.status_code) == (403, [], 200)


async def test_no_answer_shows_a_token(agent: Guarded, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "sys.argv", ["registry", "-hcl", f'acl_token="{ROOT}"', "-encrypt=secret-k"]
    )
    for name in (
        "self",
        "host",
        "members",
        "metrics",
        "plugins",
        "services",
        "checks",
        "service/s1",
    ):
        assert "secret-" not in str(await agent.ok(f"GET /v1/agent/{name}"))
    shown = (await agent.send("GET /debug/pprof/cmdline")).text
    assert shown.split("\0") == ["registry", "-hcl", "hidden", "-encrypt=hidden"]


async def test_a_client_agent_passes_tokens_on_and_learns_of_revocations() -> None:
    key = "MDEyMzQ1Njc4OWFiY2RlZg=="
    async with guarded_agent(tokens={}, encrypt=key) as server:
        token = await server.token(agent="=client:read", keyring="read")
        join = [f"127.0.0.1:{server.ports.serf_lan}"]
        async with guarded_agent(
            tokens={}, server=False, node_name="client", encrypt=key, start_join=join
        ) as client:
            assert await client.status("GET /v1/operator/keyring", token) == 200
            async with client.http.stream("GET", f"/v1/agent/monitor?token={token}") as log:
                await server.change(token)
                await asyncio.wait_for(log.aread(), LIMIT_S)  # before the TTL has ended
            assert (log.status_code, await client.status("GET /v1/agent/self", token)) == (200, 403)
