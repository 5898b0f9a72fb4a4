"""`drain`, `undrain` and `weight`, and how `status` and `why` show their effect."""

import io
import json
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from registry.cli.main import main
from registry.cli.on_call.out_of_service import DRAINS_PATH, WEIGHTS_PATH
from registry.client import Client
from registry.testing.agent_thread import agent_thread
from registry.testing.command_line import RunCommand
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES, wait_until
from support.agents.services import register


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    """An agent in zone a. `web` runs in the zones a and b, and `db` in c."""
    ports = dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True))
    with agent_thread(config={"ports": ports, "locality": {"region": "r", "zone": "a"}}) as agent:
        for service, zone in ("web", "a"), ("web", "b"), ("db", "c"):
            body = {
                "Node": f"node-{zone}",
                "Address": f"10.0.0.{ord(zone)}",
                "Locality": {"Region": "r", "Zone": zone},
                "Service": {"Service": service, "ID": f"{service}-{zone}"},
            }
            agent.client.put("/v1/catalog/register", json_body=body)
        health = partial(agent.client.get, "/v1/operator/autopilot/health", accept=(200, 429))
        wait_until(lambda: health().json()["Healthy"], "a healthy server")
        yield agent.client


@pytest.fixture
def run(cli: RunCommand, client: Client, monkeypatch: pytest.MonkeyPatch) -> RunCommand:
    """Runs a command line. Each test starts without drains and weights."""
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", client.settings.address)
    names = {"service": "Service", "service-id": "ServiceID", "node": "Node", "zone": "Zone"}
    for path in DRAINS_PATH, WEIGHTS_PATH:
        for each in client.get(path).json():
            client.delete(path, {key: each[name] or None for key, name in names.items()})
    return lambda line: cli(*line.split())


def passing(client: Client) -> dict[str, Any]:
    found = client.get("/v1/health/service/web?passing").json()
    return {each["Service"]["ID"]: each["Service"] for each in found}


def failing(run: RunCommand, client: Client) -> list[str]:
    """The failing services, on which `status` and the web UI must agree."""
    reports = (
        json.loads(run("status -format=json").out),
        client.get("/v1/internal/ui/health/triage").json(),
    )
    ours, theirs = ([each["Name"] for each in report["FailingServices"]] for report in reports)
    assert ours == theirs
    return ours


@pytest.mark.parametrize("target", ["web -id=web-a", "-node=NODE-A", "-zone=a", "WEB -zone=a"])
def test_a_drain_is_shown_and_is_no_failure(run: RunCommand, client: Client, target: str) -> None:
    assert run(f"drain {target} -reason=dump -ttl=1h").out.endswith(
        "(1 instance): drained for 1h\n"
    )
    assert list(passing(client)) == ["web-b"]
    for line in ("status", "why web", "drain"):
        done = run(line)
        assert (done.status, "drained, until " in done.out, '"dump"' in done.out) == (0, True, True)
    assert run("why web").out.count("no: it is drained") == 2
    assert "Drains:" not in run("why db").out
    done = run(f"undrain {target}")
    assert (done.status, done.out.endswith("(1 instance): undrained\n"), done.err) == (0, True, "")
    assert (len(passing(client)), client.get(DRAINS_PATH).json()) == (2, [])


def test_the_last_instance_needs_force_and_is_an_outage(run: RunCommand, client: Client) -> None:
    assert run("drain web -zone=a").status == 0
    assert (failing(run, client), run("why web").status) == ([], 0)
    done = run("drain web")
    assert (done.status, "no healthy instance of: web. Nothing was" in done.err) == (1, True)
    assert run("drain web -force").status == 0
    assert (failing(run, client), run("health").status, run("status").status) == (["web"], 2, 0)
    done = run("why web")
    assert (done.status, f"?passing returns {len(passing(client))} of" in done.out) == (2, True)


@pytest.mark.usefixtures("run")
@pytest.mark.parametrize(("answer", "status", "left"), [("y\n", 0, 0), ("\n", 1, 2), ("", 1, 2)])
def test_a_terminal_is_asked(
    client: Client, monkeypatch: pytest.MonkeyPatch, answer: str, status: int, left: int
) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO(answer))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    assert (main(["drain", "web"]), len(passing(client))) == (status, left)


def test_a_preferred_zone_is_no_failure(run: RunCommand, client: Client) -> None:
    for zone in "ab":
        service = {"Service": "near", "Meta": {"registry-prefer-zone": "50%"}}
        body = {"Node": f"node-{zone}", "SkipNodeUpdate": True, "Service": service}
        client.put("/v1/catalog/register", json_body=body)
    done = run("why near")
    for zone in "ab":
        body = {"Node": f"node-{zone}", "ServiceID": "near"}
        client.put("/v1/catalog/deregister", json_body=body)
    assert (done.status, "DNS returns 1 of 2" in done.out) == (0, True)


@pytest.fixture
def own(client: Client) -> Iterator[str]:
    """Registers the service `own` at the agent. Returns the name of the agent's node."""
    register(client, "own")
    yield client.get("/v1/agent/self").json()["Config"]["NodeName"]
    client.put("/v1/agent/service/deregister/own")
    client.put("/v1/agent/maintenance", {"enable": "false"})


@pytest.mark.usefixtures("own")
def test_one_list_has_drains_and_maintenance(run: RunCommand) -> None:
    assert run("drain") == (0, "", "")
    run("drain -zone=b -reason=power")
    run("maint -enable -service=own -reason=disk")
    run("weight web -set=2")
    listed = run("drain").out.splitlines()
    assert [line.rpartition("  ")[2] for line in listed] == [
        'drained, by 127.0.0.1 via test-node, reason "power"',
        'in maintenance, reason "disk"',
    ]
    for line in "drain", "status":
        found = json.loads(run(f"{line} -format=json").out)["OutOfService"]
        assert [(it["Kind"], it["Zone"], it["ServiceID"]) for it in found] == [
            ("drain", "b", ""),
            ("maintenance", "", "own"),
        ]
        assert [it["Time"][-1:] for it in found] == ["Z", "Z"]


@pytest.mark.parametrize(
    "other",
    [
        "maint -enable",
        "maint -enable -service=own",
        "drain own -force",
        "drain -zone=a -force",
        "drain own -id=own -node={node} -force",
    ],
)
def test_undrain_names_the_command_that_brings_an_instance_back(
    run: RunCommand, client: Client, own: str, other: str
) -> None:
    assert run("drain own -id=own -force").status == 0
    assert run(f"{other.format(node=own)} -reason=disk").status == 0
    done = run("undrain own -id=own")
    assert (done.status, done.out) == (3, "")
    summary, obstacle = done.err.splitlines()
    assert summary.endswith("has ended. Still out of service: 1 of 1 instance.")
    assert '("disk")' in obstacle
    assert not client.get("/v1/health/service/own?passing").json()

    assert run(obstacle.partition(": registry ")[2]).status == 0
    assert client.get("/v1/health/service/own?passing").json()
    assert run("undrain own -id=own").status == 0


def test_a_weight_is_set_shown_and_reset(run: RunCommand, client: Client) -> None:
    assert run("weight -zone=a -set=5") == (0, "zone a (1 instance): weight 5\n", "")
    assert passing(client)["web-a"]["Weights"]["Passing"] == 5
    assert ["weight 5" in run(it).out for it in ("weight", "why web", "why db")] == [1, 1, 0]
    assert run("weight -zone=a -reset") == (0, "zone a (1 instance): weight reset\n", "")
    assert (passing(client)["web-a"]["Weights"]["Passing"], run("weight").out) == (1, "")
    assert run("weight -zone=a -reset") == (0, "zone a (1 instance): had no weight\n", "")


def test_a_short_drain_does_not_end_a_long_one_unasked(run: RunCommand) -> None:
    for ttl in ("0", "9h"):
        assert run(f"drain -zone=a -reason=disk -ttl={ttl}").status == 0
        done = run("drain -zone=a -ttl=1h")
        assert (done.status, '"disk"' in done.err) == (1, True)
        assert [run(f"drain -zone=a -ttl=1h {it}").status for it in ("-force", "")] == [0, 0]


def test_a_command_without_effect_is_no_success(run: RunCommand) -> None:
    run("drain -zone=a")
    run("weight web -id=web-a -set=5")
    for line, text in (
        ("undrain web -id=web-a", "has no drain. Still out of service"),
        ("weight web -set=2", "set the weight of 1 instance:"),
        ("weight wbe -set=2", "No instance matches"),
        ("undrain wbe", "no drain and no instance"),
        ("drain wbe", "No instance matches"),
    ):
        done = run(line)
        assert (done.status, text in done.err) == (3, True)


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("drain -ttl=1h", "Give SERVICE"),
        ("undrain", "Give SERVICE"),
        ("drain web -format=json", "for the list"),
        ("drain web -id= -force", "-id is empty"),
        ("drain -id=web-a -node=node-a", "-id needs SERVICE"),
        ("drain -node=a -node=b", "node"),
        ("drain -zone=a -ttl=-1s", "negative"),
        ("weight web", "either -set or -reset"),
        ("weight web -set=2 -reset", "either -set or -reset"),
        ("weight web -set=0", "a drain stops traffic"),
        ("weight web -set=70000", "Invalid weight"),
    ],
)
def test_bad_input_gets_one_line(run: RunCommand, client: Client, line: str, text: str) -> None:
    done = run(line)
    assert (done.status, done.err.count("\n"), text in done.err) == (1, 1, True)
    assert client.get(DRAINS_PATH).json() == client.get(WEIGHTS_PATH).json() == []


def test_the_agent_shows_a_drain_as_maintenance(run: RunCommand, client: Client) -> None:
    register(client, "own")
    health = partial(client.get, "/v1/agent/health/service/id/own", accept=(200, 503))
    run("drain own -force")
    wait_until(lambda: health().json()["AggregatedStatus"] == "maintenance", "the drain")
    for line in ("maint -disable", "maint -disable -service=own"):
        assert "own stays drained (service own)" in run(line).err
    client.put("/v1/agent/service/deregister/own")


def test_a_restore_names_the_drains_that_it_changes(cli: RunCommand, tmp_path: Path) -> None:
    with agent_thread() as agent:
        address = f"-http-addr={agent.client.settings.address}"
        file = str(tmp_path / "a.snap")
        cli("drain", address, "same")
        cli("drain", address, "old")
        cli("snapshot", "save", address, file)
        cli("undrain", address, "old")
        cli("drain", address, "new")
        ended, back = cli("snapshot", "restore", address, file).err.splitlines()
    assert "has ended the drain of service new: drained" in ended
    assert "brought back the drain of service old: drained" in back


def test_drain_takes_over_the_drain_of_a_program(run: RunCommand, client: Client) -> None:
    client.put(DRAINS_PATH, json_body={"Service": "web", "ServiceID": "web-a", "Label": "job"})
    assert "drained as job" in run("drain").out
    run("drain web -id=web-a")
    assert [each["Label"] for each in client.get(DRAINS_PATH).json()] == [""]
