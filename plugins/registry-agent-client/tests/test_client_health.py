"""`health=`: the agent's HTTP check beside the heartbeat."""

import re
from functools import partial
from pathlib import Path

import pytest
from registry_agent_client import Refused, Registry, Service, SyncRegistry

from registry.cli.main import main
from registry.client import Client, Settings
from registry.testing.agent_thread import agent_thread
from registry.testing.process import wait_until
from support.access.guarded import guarded_thread
from support.timing.waiting import until
from tools.docs.manual import DOCS

PATH = "/v1/status/leader"


def test_the_advertised_address_must_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    def results() -> dict[str, str]:
        checks = agent.client.get("/v1/agent/checks").json().values()
        assert [it["Status"] for it in checks if it["Type"] == "ttl"] == ["passing"] * 3
        return {it["ServiceName"]: it["Status"] for it in checks if it["Output"]}

    monkeypatch.setattr("registry_agent_client.services.HEALTH_INTERVAL_S", 1)
    with agent_thread(config={"advertise_addr": "127.0.0.2"}) as agent:
        address = agent.client.settings.address
        port = int(address.rpartition(":")[2])  # open only on 127.0.0.1
        with SyncRegistry(address) as registry:
            register = partial(registry.register, port=port, ttl="1h")
            register("node", health=PATH)
            register("own", health=PATH, address="127.0.0.1")
            register("url", health=f"http://127.0.0.1:{port}{PATH}")
            wait_until(lambda: len(results()) == 3, "the first results")
            assert results() == {"node": "critical", "own": "passing", "url": "passing"}
        assert agent.client.get("/v1/agent/checks").json() == {}


def test_a_path_needs_only_the_right_to_read_the_node(tmp_path: Path) -> None:
    rules = 'service "web" { policy = "write" }\n'
    with guarded_thread(tmp_path, "test-node", "-dev") as agent:
        token = agent.issue(rules).secret
        client = Client(Settings(address=agent.address, token=token))
        with (
            SyncRegistry(agent.address, token=token) as registry,
            pytest.raises(Refused, match="or pass address="),
        ):
            registry.register("web", port=1, health="/")
        assert client.get("/v1/agent/checks").json() == {}

        token = agent.issue(rules + 'node "test-node" { policy = "read" }').secret
        with SyncRegistry(agent.address, token=token) as registry:
            registry.register("web", port=1, health="/", ttl="1h")
            checks = client.get("/v1/agent/checks").json().values()
            assert {it["Type"]: it["Status"] for it in checks} == {
                "ttl": "passing",
                "http": "critical",
            }


def test_the_token_of_the_guide_may_register_with_a_path(tmp_path: Path) -> None:
    blocks = re.findall(r"(?s)```hcl\n(.*?)```", (DOCS / "config-server.md").read_text())
    (rules,) = (each for each in blocks if 'service "web"' in each)
    with (
        guarded_thread(tmp_path, "test-node", "-dev") as agent,
        SyncRegistry(agent.address, token=agent.issue(rules).secret) as registry,
    ):
        registry.register("web", id="web", port=1, health="/")
        assert "service:web:http" in agent.ok("GET agent/checks")


async def test_a_version_without_health_removes_only_the_check_of_its_killed_predecessor(
    agent: Client, registry: Registry, name: str
) -> None:
    probe = {"HTTP": "http://127.0.0.1:1/", "Interval": "1h"}
    left = [probe | {"CheckID": each} for each in (f"service:{name}:http", f"{name}-by-hand")]
    left.append({"CheckID": f"service:{name}", "TTL": "1h", "Notes": "Registration earlier"})
    agent.put("/v1/agent/service/register", json_body={"Name": name, "Checks": left})
    async with registry.service(name, id=name, ttl="1h"):
        checks = agent.get("/v1/agent/checks").json().values()
        found = {each["CheckID"] for each in checks if each["ServiceID"] == name}
        assert found == {f"service:{name}", f"{name}-by-hand"}


@pytest.mark.parametrize(("health", "port"), [("health", 80), ("http://", 80), ("/health", 0)])
def test_an_unusable_target_is_refused(health: str, port: int) -> None:
    with pytest.raises(ValueError, match="health"):
        Service("web", port=port, health=health)


@pytest.mark.parametrize("has_check", [False, True])
async def test_a_rollout_says_if_only_the_heartbeat_has_passed(
    agent: Client,
    registry: Registry,
    name: str,
    has_check: bool,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def release(text: str) -> None:
        body = {"Repository": name, "Files": {f"{name}/default.yaml": text}}
        agent.put("/v1/release/apply", json_body=body | {"Rollout": {"Bake": "1ms", "Grace": "1h"}})

    def is_known() -> bool:
        instances = agent.get(f"/v1/release/status/{name}").json()["Instances"]
        is_passing = agent.get(f"/v1/health/service/{name}", {"passing": True}).json()
        return bool(is_passing) and any(each.get("Release") for each in instances)

    def reason() -> str:
        return agent.get(f"/v1/release/rollout/{name}").json()["Reason"]

    monkeypatch.setattr("registry_agent_client.services.HEARTBEAT_S_MAX", 0.05)
    release("size: 1")
    async with registry.service(name, ttl="1h", check=(lambda: True) if has_check else None):
        await registry.config(name)
        await until(is_known)
        release("size: 0")
        await until(reason)
        assert ("passed the last check" if has_check else "accepted the values") in reason()
    number = agent.get(f"/v1/release/rollout/{name}").json()["Release"]
    assert main(["release", "wait", str(number), f"-http-addr={agent.settings.address}"]) == 0
    assert "): applied the release\n" in capsys.readouterr().out
