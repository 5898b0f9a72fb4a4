"""`drain`, `undrain` and `override`, and how `status` and `why` show their effect."""

from __future__ import annotations

import io
import json
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from registry.cli.main import main
from registry.cli.on_call.overrides import PATH, TARGET_FIELDS
from registry.client import Client
from registry.testing.agent_thread import agent_thread
from registry.testing.command_line import RunCommand, Stub
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES, wait_until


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
                "Service": {"Service": service, "ID": f"{service}-{zone}", "Tags": ["old"]},
            }
            agent.client.put("/v1/catalog/register", json_body=body)
        health = partial(agent.client.get, "/v1/operator/autopilot/health", accept=(200, 429))
        wait_until(lambda: health().json()["Healthy"], "a healthy server")
        yield agent.client


@pytest.fixture
def run(cli: RunCommand, client: Client, monkeypatch: pytest.MonkeyPatch) -> RunCommand:
    """Runs a command line. Each test starts without overrides."""
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", client.settings.address)
    for each in client.get(PATH).json():
        client.put(PATH, {"force": True}, json_body={name: each[name] for name in TARGET_FIELDS})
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
    for line in ("status", "why web", "override list web"):
        done = run(line)
        assert (done.status, "drained, until " in done.out, '"dump"' in done.out) == (0, True, True)
    assert run("why web").out.count("no: it is drained") == 2
    assert run("override list db").out == ""
    assert run(f"undrain {target}").status == 0
    assert (len(passing(client)), client.get(PATH).json()) == (2, [])


@pytest.mark.parametrize("line", ["drain web", "override set web -weight=0"])
def test_the_last_instance_needs_force_and_is_an_outage(
    run: RunCommand, client: Client, line: str
) -> None:
    assert run(f"{line} -zone=a").status == 0
    assert (failing(run, client), run("why web").status) == ([], 0)
    done = run(line)
    assert (done.status, "no healthy instance of: web. Nothing was" in done.err) == (1, True)
    assert run(f"{line} -force").status == 0
    assert (failing(run, client), run("status").status) == (["web"], 2)
    done = run("why web")
    assert (done.status, f"?passing returns {len(passing(client))} of" in done.out) == (2, True)


def test_a_weight_warns_of_older_agents(run: RunCommand, monkeypatch: pytest.MonkeyPatch) -> None:
    assert run("override set web -zone=a -weight=0").err == ""
    monkeypatch.setattr("registry.cli.on_call.steering._WEIGHTS_LEVEL", 1000)
    assert "On 1 agent of" in run("override set web -zone=a -weight=0").err


@pytest.mark.usefixtures("run")
@pytest.mark.parametrize(("answer", "status", "left"), [("y\n", 0, 0), ("\n", 1, 2), ("", 1, 2)])
def test_a_terminal_is_asked(
    client: Client, monkeypatch: pytest.MonkeyPatch, answer: str, status: int, left: int
) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO(answer))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    assert (main(["drain", "web"]), len(passing(client))) == (status, left)


def test_a_drain_does_not_inherit_a_reason(run: RunCommand, client: Client) -> None:
    for line, reason in ("drain -reason=x", "x"), ("override set -weight=2", "x"), ("drain", ""):
        run(f"{line} -zone=a")
        assert client.get(PATH).json()[0]["Reason"] == reason


def test_a_preferred_zone_is_no_failure(run: RunCommand) -> None:
    run("override set web -meta=registry-prefer-zone=50%")
    done = run("why web")
    assert (done.status, "DNS returns 1 of 2" in done.out) == (0, True)


def test_each_command_keeps_what_the_others_have_set(run: RunCommand, client: Client) -> None:
    for line, effect in (
        ("override set -weight=5 -add-tag=x -meta=a=1", "weight 5, +x, a=1"),
        ("drain", "drained, weight 5, +x, a=1"),
        ("override set -remove-tag=X -meta=b=2", "drained, weight 5, -X, a=1, b=2"),
        ("override set -replace -add-tag=new", "drained, +new"),
        ("undrain", "+new"),
    ):
        assert run(f"{line} -zone=a") == (0, f"zone a (1 instance): {effect}\n", "")
    assert passing(client)["web-a"]["Tags"] == ["old", "new"]
    assert run("override remove -zone=a").status == 0
    assert passing(client)["web-a"]["Tags"] == ["old"]


@pytest.mark.parametrize("order", [1, -1])
def test_a_drain_does_not_take_the_expiry_of_a_weight_unasked(
    run: RunCommand, client: Client, order: int
) -> None:
    first, second = ["drain -zone=a", "override set -zone=a -weight=5 -ttl=1h"][::order]
    assert (run(first).status, "all of it would last only" in run(second).err) == (0, True)
    assert run(f"{second} -ttl=0").status == 0
    assert [(it["Weight"], it["ExpiresAt"]) for it in client.get(PATH).json()] == [(5, "")]


def test_a_short_drain_does_not_end_a_long_one_unasked(run: RunCommand) -> None:
    for ttl in ("0", "9h"):
        assert run(f"drain -zone=a -reason=disk -ttl={ttl}").status == 0
        done = run("drain -zone=a -ttl=1h")
        assert (done.status, '"disk"' in done.err) == (1, True)
        assert [run(f"drain -zone=a -ttl=1h {it}").status for it in ("-force", "")] == [0, 0]


def test_a_weight_that_wins_is_named_and_is_not_removed_unasked(run: RunCommand) -> None:
    run("override set web -id=web-a -weight=5")
    done = run("override set web -weight=0")
    assert (done.status, "set the weight of 1" in done.err) == (3, True)
    assert "no healthy instance of: web" in run("override remove web -id=web-a").err
    assert run("override remove web -id=web-a -force").status == 0


def test_a_command_without_effect_is_no_success(run: RunCommand) -> None:
    run("drain -zone=a")
    for line, text in (
        ("undrain web -id=web-a", "still drain 1"),
        ("undrain wbe", "no override and no instance"),
        ("drain wbe", "No instance matches"),
    ):
        done = run(line)
        assert (done.status, text in done.err) == (3, True)


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("drain", "Give SERVICE"),
        ("drain web -id= -force", "-id is empty"),
        ("drain -id=web-a -node=node-a", "-id needs SERVICE"),
        ("drain -node=a -node=b", "node"),
        ("drain -zone=a -ttl=-1s", "negative"),
        ("override set web", "Nothing to set"),
        ("override set web -weight=70000", "Invalid override"),
    ],
)
def test_bad_input_gets_one_line(run: RunCommand, client: Client, line: str, text: str) -> None:
    done = run(line)
    assert (done.status, done.err.count("\n"), text in done.err) == (1, 1, True)
    assert not client.get(PATH).json()


def test_a_write_that_came_first_is_kept(cli: RunCommand, stub: Stub) -> None:
    def answer(values: list[Any], request: object) -> tuple[int, bytes]:
        return 200, json.dumps(values.pop(0)).encode()

    assert "the feature is turned off" in cli("drain", "web").err
    other = dict.fromkeys(TARGET_FIELDS, "") | {"Service": "web", "Weight": 5, "ModifyIndex": 7}
    stub.answers[f"GET {PATH}"] = partial(answer, [[], [other]])
    stub.answers[f"PUT {PATH}"] = partial(
        answer, [{"Written": False}, {"Written": True, "Instances": 1}]
    )
    assert cli("drain", "web").status == 0
    sent = [(it.path, json.loads(it.body).get("Weight")) for it in stub.requests if it.body]
    assert sent == [(f"{PATH}?cas=0", None), (f"{PATH}?cas=7", 5)]


def test_the_agent_shows_a_drain_as_maintenance(run: RunCommand, client: Client) -> None:
    client.put("/v1/agent/service/register", json_body={"Name": "own"})
    health = partial(client.get, "/v1/agent/health/service/id/own", accept=(200, 503))
    run("drain own -force")
    wait_until(lambda: health().json()["AggregatedStatus"] == "maintenance", "the drain")
    for line in ("maint -disable", "maint -disable -service=own"):
        assert "own stays drained (service own)" in run(line).err
    client.put("/v1/agent/service/deregister/own")


def test_a_restore_names_the_drains_that_it_changes(cli: RunCommand, tmp_path: Path) -> None:
    with agent_thread() as agent:
        address, file = f"-http-addr={agent.client.settings.address}", str(tmp_path / "a.snap")
        cli("drain", address, "same")
        cli("drain", address, "old")
        cli("snapshot", "save", address, file)
        cli("undrain", address, "old")
        cli("drain", address, "new")
        ended, back = cli("snapshot", "restore", address, file).err.splitlines()
    assert "has ended the override of service new: drained" in ended
    assert "brought back the override of service old: drained" in back


def test_only_drain_takes_over_the_drain_of_a_program(run: RunCommand, client: Client) -> None:
    own = {
        "Service": "web",
        "ServiceID": "web-a",
        "Drained": True,
        "DrainLabel": "job",
        "Weight": 2,
    }
    for line, label in {"override set -weight=5": "job", "drain": "", "undrain": ""}.items():
        client.put(PATH, json_body=own)
        assert ("drained as job" in run(f"{line} web -id=web-a -reason=why").out) == bool(label)
        assert [each["DrainLabel"] for each in client.get(PATH).json()] == [label]
