"""The plugins in `examples/plugins` do their jobs in an agent."""

from __future__ import annotations

import runpy
import socket
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from registry.testing.in_process import InProcessAgent, agent_in_process
from support.timing.waiting import until

EXAMPLES = Path(__file__).parents[2] / "examples" / "plugins"


def example(name: str) -> dict[str, Any]:
    found = runpy.run_path(str(EXAMPLES / f"{name}.py"))
    return {name: SimpleNamespace(**{k: v for k, v in found.items() if k.startswith("registry_")})}


async def test_json_values() -> None:
    async with agent_in_process(example("json_values")) as agent:
        http = agent.http
        assert (await http.put("/v1/kv/a.json", content=b'{"rate": 10}')).json() is True
        for wrong in (b'{"rate": 10,}', b"", b'"\xff"', b"[" * 100_000, b"NaN", b"1e999"):
            refused = await http.put("/v1/kv/a.json", content=wrong)
            assert (refused.status_code, refused.text[:24]) == (400, "a.json is not valid JSON")
        assert (await http.get("/v1/kv/a.json?raw")).text == '{"rate": 10}'
        assert (await http.put("/v1/kv/a.txt", content=b"{")).json() is True
        assert (await http.delete("/v1/kv/a.json")).json() is True
        assert agent.report("json_values")["Errors"] == []


async def test_default_check() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        port = listening.getsockname()[1]
        config = {"services": [{"name": "from-file", "port": port}]}
        async with agent_in_process(example("default_check"), config=config) as agent:
            for body in (
                {"Name": "plain", "Address": "::1", "Port": port},
                {"Name": "checked", "Port": port, "Check": {"TTL": "1h"}},
                {"Name": "udp", "Port": port, "Meta": {"default-check": "off"}},
                {"Name": "job"},
            ):
                (await agent.http.put("/v1/agent/service/register", json=body)).raise_for_status()
            checks = (await agent.http.get("/v1/agent/checks")).json().values()
            types = sorted((each["ServiceName"], each["Type"]) for each in checks)
            assert types == [("checked", "ttl"), ("from-file", "tcp"), ("plain", "tcp")]
            assert agent.report("default_check")["Errors"] == []


async def test_dns_services(caplog: pytest.LogCaptureFixture) -> None:
    """Another agent is the name server of the external host."""

    async def move_host(address: str) -> None:
        node = {"Node": "host", "Address": address}
        (await names.http.put("/v1/catalog/register", json=node)).raise_for_status()

    async def has(agent: InProcessAgent, address: str, status: str) -> bool:
        found = (await agent.http.get("/v1/health/service/db")).json()
        return [
            (each["Service"]["Address"], each["Service"]["Port"], check["Status"])
            for each in found
            for check in each["Checks"]
            if check["ServiceID"]
        ] == [(address, 5432, status)]

    async with agent_in_process() as names:
        await move_host("192.0.2.1")
        settings = {
            "hosts": {"db": "host.node.consul:5432", "typo": "unknown.node.consul:1"},
            "nameserver": f"127.0.0.1:{names.node.config.ports.dns}",
            "interval_s": 0.02,
        }
        config = {"plugins": {"settings": {"dns_services": settings}}}
        async with agent_in_process(example("dns_services"), config=config) as agent:
            await until(lambda: has(agent, "192.0.2.1", "passing"))
            assert "cannot resolve host=unknown.node.consul" in caplog.text
            await move_host("192.0.2.2")
            await until(lambda: has(agent, "192.0.2.2", "passing"))
            await names.http.put("/v1/catalog/deregister", json={"Node": "host"})
            await until(lambda: has(agent, "192.0.2.2", "warning"))
            assert agent.report("dns_services")["Errors"] == []
