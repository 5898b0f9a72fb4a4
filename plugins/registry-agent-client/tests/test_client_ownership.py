"""The client leaves another's service alone, and names an instance that is not registered."""

import pytest
from registry_agent_client import Lifespan, Registry
from registry_agent_client.config import Source
from registry_agent_client.testing import LocalRegistry

from registry.testing.agent_thread import agent_thread
from support.timing.waiting import until

CHECK = {"Name": "theirs", "TTL": "1h", "Status": "critical"}


def release(agent, app):
    body = {"Repository": app, "Files": {f"{app}/default.yaml": "port: 1"}}
    agent.put("/v1/release/apply", json_body=body)


def reported(agent, app):
    return [
        each.get("State") for each in agent.get(f"/v1/release/status/{app}").json()["Instances"]
    ]


def registered(agent, instance):
    checks = agent.get("/v1/agent/checks").json().values()
    own = {each["Name"]: each["Status"] for each in checks if each["ServiceID"] == instance}
    return agent.get("/v1/agent/services").json().get(instance, {}).get("Port"), own


@pytest.fixture
def reports(monkeypatch):
    """The instance of each report that the agent has answered."""
    instances = []
    send = Source.report

    async def report(self, instance, status):
        is_known = await send(self, instance, status)
        instances.append(instance)
        return is_known

    monkeypatch.setattr(Source, "report", report)
    return instances


@pytest.mark.parametrize(
    ("check_id", "options"),
    [("service:web-1", {}), ("own", {"wait_for_port": True}), ("own", {"id": "WEB-1"})],
)
async def test_the_service_of_a_file_stays(check_id, options, caplog):
    check = {"id": check_id, "name": "theirs", "ttl": "1h"}
    service = {"name": "web", "id": "web-1", "port": 80, "check": check}
    with agent_thread(config={"services": [service]}) as running:
        agent = running.client
        async with (
            Registry(agent.settings.address) as registry,
            registry.service("web", **{"id": "web-1", "port": 81} | options),
        ):
            assert registered(agent, "web-1") == (80, {"theirs": "critical"})
        assert registered(agent, "web-1") == (80, {"theirs": "critical"})
    assert caplog.text.count("keeps its own") == 1


@pytest.mark.parametrize("check", [CHECK, None])
async def test_a_guest_reports_and_registers_once_the_id_is_free(agent, registry, name, check):
    release(agent, name)
    agent.put("/v1/agent/service/register", json_body={"Name": name, "Port": 80, "Check": check})
    theirs = registered(agent, name)
    async with registry.service(name, id=name, port=81, ttl=0.3, drain=None):
        await registry.config(name)
        await until(lambda: reported(agent, name) == ["applied"])
        assert registered(agent, name) == theirs
        agent.put(f"/v1/agent/service/deregister/{name}")
        await until(lambda: registered(agent, name)[0] == 81)
    assert registered(agent, name) == (None, {})


@pytest.mark.parametrize("check", [CHECK, None])
async def test_a_service_that_another_has_replaced_stays(agent, registry, name, check):
    async with registry.service(name, id=name, port=81, ttl="1h"):
        body = {"Name": name, "Port": 80, "Check": check}
        agent.put("/v1/agent/service/register", {"replace-existing-checks": ""}, json_body=body)
    assert registered(agent, name)[0] == 80


async def test_the_same_definition_with_the_check_of_another_stays(agent, registry, name):
    async with registry.service(name, id=name, port=81, ttl="1h"):
        body = {"Name": name, "Port": 81, "Check": CHECK}
        agent.put("/v1/agent/service/register", json_body=body)
    port, checks = registered(agent, name)
    assert (port, list(checks)) == (81, ["theirs"])


async def test_a_service_whose_heartbeat_was_edited_is_deregistered(agent, registry, name):
    async with registry.service(name, id=name, port=81, ttl="1h"):
        longer = {"ID": f"service:{name}", "Name": "Heartbeat", "ServiceID": name, "TTL": "2h"}
        agent.put("/v1/agent/check/register", json_body=longer)
    assert registered(agent, name) == (None, {})


@pytest.mark.parametrize("port", [80, 81])
async def test_the_registration_of_a_killed_process_is_replaced(agent, registry, name, port):
    check = {"TTL": "1h", "Notes": "Registration of a killed process"}
    agent.put("/v1/agent/service/register", json_body={"Name": name, "Port": port, "Check": check})
    async with registry.service(name, id=name, port=81, ttl="1h"):
        assert registered(agent, name)[0] == 81
    assert registered(agent, name) == (None, {})


async def test_a_lifespan_with_an_instance_registers_nothing(agent, name):
    release(agent, name)
    agent.put("/v1/agent/service/register", json_body={"Name": name, "Check": CHECK})
    theirs = registered(agent, name)
    web = Lifespan(name, into=dict, instance=name, client=lambda: Registry(agent.settings.address))
    async with web():
        await until(lambda: reported(agent, name) == ["applied"])
    assert registered(agent, name) == theirs
    with pytest.raises(ValueError, match="leave out port"):
        Lifespan(name, into=dict, instance=name, port=80)


async def test_an_unknown_instance_is_named_once(
    agent, registry, name, reports, caplog, monkeypatch
):
    monkeypatch.setattr("registry_agent_client.config.REPEAT_S", 0.01)
    release(agent, name)
    agent.put("/v1/agent/service/register", json_body={"Name": name, "ID": f"{name}-1"})
    await until(lambda: reported(agent, name))
    await registry.config(name, instance=f"{name}-1")
    await registry.config(name, instance="wbe-1")
    await until(lambda: min(reports.count(f"{name}-1"), reports.count("wbe-1")) > 3)
    (warning,) = [each for each in caplog.messages if "no part in rollouts" in each]
    assert "wbe-1" in warning


async def test_an_instance_has_time_to_register(agent, registry, name, reports, caplog):
    release(agent, name)
    await registry.config(name, instance=name)
    await until(lambda: reports)
    agent.put("/v1/agent/service/register", json_body={"Name": name})
    await until(lambda: reported(agent, name) == ["applied"])
    assert "no part in rollouts" not in caplog.text


def test_a_test_sets_values_of_an_application_that_has_only_shared_files(monkeypatch):
    with agent_thread() as running:
        running.client.put("/v1/release/apply", json_body={"Files": {"application.yml": "a: 1"}})
        monkeypatch.setenv("REGISTRY_HTTP_ADDR", running.client.settings.address)
        with LocalRegistry() as registry:
            registry.set_config("web", {"b": 2})
            assert registry.config("web").value == {"a": 1, "b": 2}
