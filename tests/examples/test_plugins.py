"""The plugins in `examples/plugins` do their jobs in an agent."""

import json
import runpy
import socket
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from registry.testing.command_line import Stub, StubRequest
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


async def test_dns_check(monkeypatch: pytest.MonkeyPatch) -> None:
    def resolve(host: str, *more: Any, **flags: Any) -> list[Any]:
        if host == "db.test":
            return [(0, 0, 0, "", (address, 0)) for address in ("10.0.0.1", "2001:db8::1")]
        if host == "typo.test":
            raise socket.gaierror(socket.EAI_NONAME, "not known")
        return system(host, *more, **flags)

    async def register(name: str, settings: dict[str, Any]) -> Any:
        body = {"Name": name, "Interval": "50ms", "dns": settings}
        return await agent.http.put("/v1/agent/check/register", json=body)

    async def results() -> dict[str, tuple[str, str]]:
        checks = (await agent.http.get("/v1/agent/checks")).json()
        found = {name: (each["Status"], each["Output"]) for name, each in checks.items()}
        return found if all(output for _, output in found.values()) else {}

    system = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    async with agent_in_process(example("dns_check")) as agent:
        await register("any", {"name": "db.test"})
        await register("exact", {"name": "db.test", "expect": ["10.0.0.1", "2001:DB8:0::1"]})
        await register("more", {"name": "db.test", "expect": ["10.0.0.1"]})
        await register("missing", {"name": "db.test", "expect": ["10.0.0.9"]})
        await register("typo", {"name": "typo.test"})
        await until(results)
        answer = "db.test resolves to 10.0.0.1, 2001:db8::1"
        assert await results() == {
            "any": ("passing", answer),
            "exact": ("passing", answer),
            "more": ("warning", f"{answer}; not expected 2001:db8::1"),
            "missing": ("critical", f"{answer}; missing 10.0.0.9"),
            "typo": ("critical", "typo.test does not resolve: not known"),
        }
        for text, wrong in [("nome", {"nome": "a"}), ("10.0", {"name": "a", "expect": ["10.0"]})]:
            refused = await register("wrong", wrong)
            assert (refused.status_code, text in refused.text) == (400, True)
        assert agent.report("dns_check")["Errors"] == []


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


async def test_post_changes() -> None:
    accepted: list[tuple[str, str | None]] = []
    refusals: list[int] = []

    def receive(request: StubRequest) -> tuple[int, bytes]:
        if refusals:
            return refusals.pop(), b""
        changes = json.loads(request.body)
        accepted.extend((each["key"] or each["kind"], each["value"]) for each in changes)
        return 204, b""

    with Stub() as receiver:
        receiver.answers["POST /"] = receive
        settings = {"url": f"http://{receiver.address}/", "prefix": "flags/"}
        config = {"plugins": {"settings": {"post_changes": settings}}}
        async with agent_in_process(example("post_changes"), config=config) as agent:
            await until(lambda: accepted)
            refusals.append(503)
            for key in ("payroll", "flags/a", "flags/b"):
                await agent.http.put(f"/v1/kv/{key}", content=b"1")
            await agent.http.delete("/v1/kv/flags/b")
            await until(lambda: len(accepted) == 4)
            one = "MQ=="
            assert accepted == [
                ("reset", None),
                ("flags/a", one),
                ("flags/b", one),
                ("flags/b", None),
            ]
            refusals.append(410)
            await agent.http.put("/v1/kv/flags/c", content=b"1")
            await until(lambda: len(accepted) == 7)
            assert accepted[4:] == [("reset", None), ("flags/a", one), ("flags/c", one)]
