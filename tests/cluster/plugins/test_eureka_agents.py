"""Eureka's API on two client agents."""

import json
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import httpx
import pytest

from registry.testing.process import AgentProcess, wait_until

pytestmark = pytest.mark.slow

pytest.importorskip("registry_eureka")

OUT = "OUT_OF_SERVICE"


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as opened:
        yield opened


def client_of(server: AgentProcess, name: str, **more: object) -> AgentProcess:
    config: dict[str, object] = {
        "retry_join": [f"127.0.0.1:{server.ports['serf_lan']}"],
        "plugins": {"settings": {"eureka": {"services": ["*"], "delta_retention_s": 0}}},
    }
    return AgentProcess(server.root.with_name(name), arguments=(), config=config | more, name=name)


def send(agent: AgentProcess, method: str, path: str, body: object = None) -> Any:
    url = f"http://{agent.http_address}/eureka/{path}"
    headers = {"Accept": "application/json"}
    # Without `verify=False`, each request would load the system's certificates.
    response = httpx.request(method, url, json=body, headers=headers, timeout=60, verify=False)
    return response.raise_for_status()


def register_by_eureka(agent: AgentProcess, app: str, name: str) -> None:
    fields = {"hostName": name, "ipAddr": "192.0.2.1", "vipAddress": app, "metadata": {"a.b": "c"}}
    lease = {"leaseInfo": {"durationInSecs": 3600}}
    send(agent, "POST", f"apps/{app}", {"instance": fields | lease})


def statuses(agent: AgentProcess, path: str = "apps") -> dict[str, str]:
    apps = send(agent, "GET", path).json()["applications"]["application"]
    return {each["instanceId"]: each["status"] for app in apps for each in app["instance"]}


def has_view(agent: AgentProcess) -> bool:
    gauges = agent.client.get("/v1/agent/metrics").json()["Gauges"]
    return any(each["Value"] for each in gauges if each["Name"] == "consul.views.count")


def test_instances_belong_to_no_agent(tmp_path: Path, stack: ExitStack) -> None:
    server = stack.enter_context(AgentProcess(tmp_path / "server"))
    first, second = (stack.enter_context(client_of(server, name)) for name in "xy")
    expected = {f"i{number}": "UP" for number in range(300)}
    for name in expected:
        register_by_eureka(first, "shop", name)
    send(second, "PUT", "apps/shop/i0")
    send(second, "PUT", f"apps/shop/i0/status?value={OUT}")
    expected["i0"] = OUT
    wait_until(lambda: statuses(first) == expected, "the drain through the other agent", seconds=90)
    assert len(send(first, "GET", "apps/delta").content) < 200

    first.stop_for_restart()
    first.start()
    assert statuses(first, "apps/delta") == statuses(first) == expected

    second = stack.enter_context(client_of(server, "z"))  # first asked during the outage
    wait_until(lambda: has_view(second), "a view without a request", seconds=90)
    server.kill()
    assert statuses(second) == statuses(second, "vips/shop") == expected
    assert len(send(second, "GET", "apps/shop").json()["application"]["instance"]) == 300
    assert send(second, "GET", "apps/shop/i0").json()["instance"]["status"] == OUT
    with pytest.raises(httpx.HTTPStatusError) as refused:
        send(second, "PUT", "apps/shop/i1")
    assert refused.value.response.status_code == 503


def test_a_list_without_a_view_outlasts_the_servers(tmp_path: Path, stack: ExitStack) -> None:
    def put(path: str, **body: object) -> Any:
        return server.client.put(
            f"/v1/{path}", {"token": root}, body=json.dumps(body).encode()
        ).json()

    def listed(token: str) -> int:
        with suppress(httpx.HTTPStatusError):
            return len(statuses(agent, f"apps?token={token}"))
        return 0

    root = str(uuid.uuid4())
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": root, "agent": root}}
    server = stack.enter_context(AgentProcess(tmp_path / "server", config={"acl": acl}))
    small = {"view_cache_mb": 1, "rpc_hold_timeout": "3s"}
    agent = stack.enter_context(client_of(server, "x", acl=acl, performance=small))
    revoked = put("acl/token", Policies=[{"Name": "global-management"}])
    for number in range(20):
        service = {"Service": "shop", "ID": str(number), "Address": "192.0.2.1"}
        put("lease/register", Service=service, TTL="1h", Notes="x" * 16_000)
    wait_until(lambda: listed(root) == listed(revoked["SecretID"]) == 20, "the lists", seconds=90)
    server.client.delete(f"/v1/acl/token/{revoked['AccessorID']}", {"token": root})
    wait_until(lambda: not listed(revoked["SecretID"]), "the end of the token", seconds=90)

    server.kill()
    assert (listed(root), listed(revoked["SecretID"])) == (20, 0)
    assert int(send(agent, "GET", f"apps/shop?token={root}").headers["Age"]) > 0
    assert "too large for a view" in agent.log_tail(1 << 20)
