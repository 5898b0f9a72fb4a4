"""When `-register` keeps its service, and when it leaves the service to somebody else."""

from collections.abc import Iterator

import pytest

from registry.cli.appconfig.instance import Instance, Registration
from registry.client import Client
from registry.testing.agent_thread import agent_thread


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with agent_thread() as running:
        yield running.client


def registered(client: Client, instance_id: str, port: int = 0) -> Instance:
    service = Registration(name="web", port=port, interval_ns=3600 * 10**9)
    instance = Instance(lambda: client, "web", [], instance_id, "", service, follows=True)
    instance.register()
    return instance


def is_listed(client: Client, instance: Instance) -> bool:
    return instance.id in client.get("/v1/agent/services").json()


def replace_check(client: Client, instance: Instance, name: str) -> None:
    check = {"ID": f"service:{instance.id}", "Name": name, "ServiceID": instance.id, "TTL": "9h"}
    client.put("/v1/agent/check/register", json_body=check)


@pytest.mark.parametrize("edit", ["edited", "removed"])
def test_a_heartbeat_without_its_notes_goes_on(client: Client, edit: str) -> None:
    instance = registered(client, edit)
    if edit == "edited":
        replace_check(client, instance, "Heartbeat")
    else:
        client.put(f"/v1/agent/check/deregister/service:{edit}")
    instance.beat(is_running=True)
    assert instance.checks()[f"service:{edit}"]["Status"] == "passing"
    instance.deregister()
    assert not is_listed(client, instance)


def test_a_service_whose_probe_was_edited_is_deregistered(client: Client) -> None:
    instance = registered(client, "probed", port=9)
    replace_check(client, instance, instance.checks()["service:probed"]["Name"])
    instance.deregister()
    assert not is_listed(client, instance)


def test_a_service_with_the_check_of_another_stays(client: Client) -> None:
    instance = registered(client, "checked")
    replace_check(client, instance, "theirs")
    instance.beat(is_running=True)
    instance.deregister()
    assert instance.checks()["service:checked"]["Status"] == "critical"


def test_a_service_that_another_has_replaced_stays(client: Client) -> None:
    instance = registered(client, "replaced")
    body = {"ID": "replaced", "Name": "web", "Port": 80}
    client.put("/v1/agent/service/register", {"replace-existing-checks": ""}, json_body=body)
    instance.beat(is_running=True)
    instance.deregister()
    assert client.get("/v1/agent/service/replaced").json()["Port"] == 80


def test_the_newest_process_keeps_the_service(client: Client) -> None:
    older = registered(client, "shared")
    newer = registered(client, "shared")
    older.deregister()
    assert is_listed(client, newer)
