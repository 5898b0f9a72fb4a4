"""`appconfig exec` for a service that somebody else has registered."""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from registry.agent.checks import scheduler
from registry.agent.local import restarts
from registry.cli.main import main
from registry.client import Client
from registry.testing.agent_thread import agent_thread
from registry.testing.process import wait_until
from support.platforms.linux import needs_linux

pytestmark = [pytest.mark.slow, needs_linux("subreapers")]

#: It is ready once the file `may-start-VALUE` exists, and stops only while `held` is missing.
PROGRAM = """
trap 'while [ -e held ]; do sleep 0.02; done; rm -f ready; echo "stopped $A" >>log; exit' TERM
echo "started $A" >>log
until [ -e "may-start-$A" ]; do sleep 0.02; done
touch ready
while :; do sleep 0.02; done
"""
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": "root"}}

Start = Callable[..., subprocess.Popen[bytes]]


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """Its files have `web-1`, with a script check that runs once an hour, and `web-2`."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(scheduler, "FIRST_RUN_S", (0.0, 0.0))
    monkeypatch.setattr(scheduler, "EARLY_RUN_S", 0.1)
    monkeypatch.setattr(scheduler, "RESTART_RUN_S", 0.1)
    monkeypatch.setattr(restarts, "RESTART_LEASE_S", 600.0)
    monkeypatch.setattr(restarts, "STARTING_S", 600.0)
    for name in ("log", "ready", "may-start-1"):
        Path(name).touch()
    script = f"test -e {tmp_path}/ready || {{ echo not ready; exit 2; }}"
    check = {"args": ["sh", "-c", script], "interval": "1h"}
    web = {"name": "web", "token": "root"}
    services = [web | {"id": "web-1", "port": 81, "tags": ["v1"], "check": check}]
    services += [web | {"id": "web-2", "port": 82}]
    acl = ACL | {"tokens": {"initial_management": "root", "agent": "root"}}
    config = {"services": services, "enable_local_script_checks": True, "acl": acl}
    with agent_thread(config=config) as agent:
        monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.client.settings.address)
        monkeypatch.setenv("REGISTRY_HTTP_TOKEN", "root")
        client = Client(agent.client.settings._replace(token="root"))
        release(client, "1")
        wait_for_passing(client, "web-1", "web-2")
        yield client


@pytest.fixture
def start(agent: Client) -> Iterator[Start]:
    def start(*words: str) -> subprocess.Popen[bytes]:
        command = sys.executable, "-m", "registry", "appconfig", "exec", "web", "-settle=0"
        program = "-env=A", "-cache=off", "-grace=1m", "--", "sh", "-c", PROGRAM
        with Path("said").open("w") as errors:
            process = subprocess.Popen(
                [*command, *words, *program], stdin=subprocess.DEVNULL, stderr=errors
            )
        stack.enter_context(process)
        stack.callback(process.kill)
        wait_for_log("started 1")
        return process

    with ExitStack() as stack:
        yield start


def release(agent: Client, a: str, *, now: bool = True, bake: str = "1ms") -> None:
    manifest = f"rollout: {{bake: {bake}, grace: 10m}}"
    files = {"registry.yaml": manifest, "web/default.yaml": f"a: {a}"}
    agent.put("/v1/release/apply", json_body={"Files": files, "Now": now})


def restart(agent: Client, **options: Any) -> None:
    """Release the value 2, and return when `web-1` has left discovery and has started with it."""
    Path("held").touch()
    release(agent, "2", **options)
    wait_for_passing(agent, "web-2")
    Path("held").unlink()
    wait_for_log("started 2")


def passing(agent: Client) -> list[str]:
    rows = agent.get("/v1/health/service/web", {"passing": True}).json()
    return sorted(row["Service"]["ID"] for row in rows)


def wait_for_passing(agent: Client, *ids: str) -> None:
    wait_until(lambda: passing(agent) == list(ids), lambda: str(checks(agent)), seconds=60)


def checks(agent: Client) -> dict[str, Any]:
    return {each["CheckID"]: each for each in agent.get("/v1/health/checks/web").json()}


def wait_for_log(last: str) -> None:
    log = Path("log")
    wait_until(lambda: log.read_text().endswith(f"{last}\n"), log.read_text, seconds=60)


def said() -> str:
    return Path("said").read_text()


def report(agent: Client) -> dict[str, Any]:
    instances = agent.get("/v1/release/status/web").json()["Instances"]
    return next(each for each in instances if each["Instance"] == "web-1")


def wait_for_report(agent: Client, number: int) -> None:
    wait_until(lambda: report(agent).get("Release") == number, said, seconds=60)


def token_for(agent: Client, service_policy: str) -> str:
    rules = f'key_prefix "config/" {{policy="read"}} service "web" {{policy="{service_policy}"}}'
    agent.put("/v1/acl/policy", json_body={"Name": "web", "Rules": rules})
    token = agent.put("/v1/acl/token", json_body={"Policies": [{"Name": "web"}]}).json()
    return str(token["SecretID"])


@pytest.mark.parametrize(
    "words",
    ["-instance=web-1", "-instance=web-1 -register -port=9", "-register -port=81"],
    ids=["instance", "register", "same-port"],
)
def test_the_instance_is_out_until_the_new_program_passes(
    agent: Client, start: Start, words: str
) -> None:
    before = agent.get("/v1/agent/services").json()
    process = start(*words.split(), "-drain=0", f"-token={token_for(agent, 'write')}")
    wait_for_report(agent, 1)
    restart(agent, now=False)
    wait_until(lambda: checks(agent).get("_restart:web-1", {}).get("Output") == "not ready\n", said)
    assert (passing(agent), checks(agent)["service:web-1"]["Status"]) == (["web-2"], "passing")

    Path("may-start-2").touch()
    wait_for_passing(agent, "web-1", "web-2")
    assert main(["release", "wait", "2"]) == 0
    process.terminate()
    process.wait(60)
    assert agent.get("/v1/agent/services").json() == before
    assert checks(agent)["service:web-1"]["Type"] == "script"
    assert said().count("-register acts as -instance=web-1") == ("-register" in words)


def test_the_program_serves_during_the_drain_and_a_killed_exec_leaves_nothing(
    agent: Client, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    process = start("-instance=web-1", "-drain=1h")
    release(agent, "2")
    wait_for_passing(agent, "web-2")
    assert Path("log").read_text() == "started 1\n"
    process.kill()
    process.wait(60)
    monkeypatch.setattr(restarts, "RESTART_LEASE_S", 0.1)
    agent.put("/v1/agent/service/restart/web-1")  # as its last renewal, but shorter

    def is_back() -> bool:
        Path("ready").touch()  # another program has taken over
        return passing(agent) == ["web-1", "web-2"]

    wait_until(is_back, lambda: str(checks(agent)), seconds=60)


def test_a_program_that_never_passes_turns_critical(
    agent: Client, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(restarts, "STARTING_S", 0.2)
    start("-instance=web-1", "-drain=0")
    restart(agent)
    statuses = {"service:web-1": "critical"}
    wait_until(lambda: {k: v["Status"] for k, v in checks(agent).items()} == statuses, said)
    Path("may-start-2").touch()
    wait_for_passing(agent, "web-1", "web-2")


def test_the_last_healthy_instance_stays(agent: Client, start: Start) -> None:
    agent.put("/v1/agent/service/maintenance/web-2", {"enable": "true"})
    start("-instance=web-1", "-drain=1h")
    release(agent, "2")
    wait_for_log("started 2")
    assert "_restart:web-1" not in checks(agent)


def test_one_instance_stays_if_all_restart_at_once(agent: Client) -> None:
    def leave(number: int) -> bool:
        return bool(Client(agent.settings).put(f"/v1/agent/service/restart/web-{number}").json())

    for number in (3, 4):
        agent.put("/v1/agent/service/register", json_body={"Name": "web", "ID": f"web-{number}"})
    with ThreadPoolExecutor() as threads:
        have_left = list(threads.map(leave, (1, 2, 3, 4)))
    staying = [f"web-{number}" for number, has_left in enumerate(have_left, 1) if not has_left]
    assert (passing(agent), any(have_left), all(have_left)) == (staying, True, False)


def test_a_drain_and_maintenance_of_an_operator_stay(agent: Client, start: Start) -> None:
    start("-instance=web-1", "-drain=0")
    assert main(["drain", "web", "-id=web-1"]) == 0
    agent.put("/v1/agent/service/maintenance/web-1", {"enable": "true"})
    before = checks(agent).keys()
    Path("may-start-2").touch()
    release(agent, "2")
    wait_for_log("started 2")
    wait_until(lambda: checks(agent).keys() == before, lambda: str(checks(agent)), seconds=60)
    assert (passing(agent), len(agent.get("/v1/drains").json())) == (["web-2"], 1)


def test_a_weak_token_is_named_once_and_delays_no_restart(agent: Client, start: Start) -> None:
    start("-instance=web-1", "-drain=1h", f"-token={token_for(agent, 'read')}")
    for value in "23":
        release(agent, value)
        wait_for_log(f"started {value}")
    assert said().count("stays in discovery during restarts") == 1


def test_a_service_of_a_script_is_left_alone(agent: Client, start: Start) -> None:
    body = {"Name": "web", "ID": "web-3", "Tags": ["own"], "Port": 83}
    agent.put("/v1/agent/service/register", json_body=body)
    before = agent.get("/v1/agent/services").json()
    process = start("-instance=web-3", "-register", "-port=9", "-drain=0")
    process.terminate()
    process.wait(60)
    assert agent.get("/v1/agent/services").json() == before
    assert "somebody else has registered web-3" in said()


def test_the_output_of_a_check_is_its_own(agent: Client) -> None:
    def errors(*words: str) -> str:
        command = sys.executable, "-m", "registry", "appconfig", "exec", "web", "-cache=off"
        program = "--", "sh", "-c", "echo no answer >&2"
        return subprocess.check_output(
            [*command, "-once", *words, *program],
            stdin=subprocess.DEVNULL,
            stderr=subprocess.STDOUT,
            text=True,
        )

    files = {"web/default.yaml": "{a: 1, b: 2}"}
    agent.put("/v1/release/apply", json_body={"Files": files, "Now": True})
    assert "web-1 has not reported its profiles" in errors("-instance=web-1", "-env=A")
    agent.put("/v1/appconfig/web/running", json_body={"Instance": "web-1", "Release": 2})
    wait_until(lambda: report(agent).get("Release") == 2, "the report")
    assert errors("-instance=web-1", "-env=A") == "no answer\n"
    assert "-env has C, but no value" in errors("-instance=web-1", "-env=C")
    assert "left out (not allowed by -env or -env-prefix): B" in errors("-env=A")


@pytest.mark.parametrize("words", [[], ["-register", "-port=81"]], ids=["instance", "register"])
def test_a_single_run_has_the_values_of_a_canary_and_changes_nothing(
    agent: Client, start: Start, words: list[str]
) -> None:
    Path("may-start-2").touch()
    start("-instance=web-1", "-drain=0")
    wait_for_report(agent, 1)
    restart(agent, now=False, bake="1h")
    wait_for_report(agent, 2)
    wait_for_passing(agent, "web-1", "web-2")
    before = json.dumps(report(agent))
    command = sys.executable, "-m", "registry", "appconfig", "exec", "web", "-cache=off"
    once = "-once", "-instance=web-1", *words, "-env=A", "--", "sh", "-c", "sleep 0.5; exit $A"
    assert subprocess.run([*command, *once], stdin=subprocess.DEVNULL, check=False).returncode == 2
    assert (json.dumps(report(agent)), passing(agent)) == (before, ["web-1", "web-2"])


def test_without_a_probe_a_heartbeat_or_time_ends_the_restart(
    agent: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(restarts, "HEARTBEAT_S", 600.0)
    monkeypatch.setattr(restarts, "UNCHECKED_S", 0.1)
    body = {"Name": "web", "ID": "web-3", "Check": {"TTL": "1h", "Status": "passing"}}
    agent.put("/v1/agent/service/register", json_body=body)
    for name in ("web-3", "web-2"):
        assert agent.put(f"/v1/agent/service/restart/{name}").json() is True
        agent.delete(f"/v1/agent/service/restart/{name}")
    wait_for_passing(agent, "web-1", "web-2")
    agent.put("/v1/agent/check/pass/service:web-3")
    wait_for_passing(agent, "web-1", "web-2", "web-3")


def test_the_same_id_on_another_node_takes_nothing_out(agent: Client, start: Start) -> None:
    body = {"Node": "other", "Address": "127.0.0.9", "Service": {"Service": "web", "ID": "web-1"}}
    agent.put("/v1/catalog/register", json_body=body)
    start("-instance=web-1", "-node=other", "-drain=1h")
    release(agent, "2")
    wait_for_log("started 2")
    assert "_restart:web-1" not in checks(agent)
    assert said().count("stays in discovery during restarts") == 1
