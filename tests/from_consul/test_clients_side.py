"""A switch is judged from the side of the clients, and by asking every new server."""

from __future__ import annotations

import json
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from registry.testing.agent_cluster import alive_seen_by
from registry.testing.process import AgentProcess
from support.from_consul.consul import MASTER_TOKEN
from support.from_consul.consul_fleet import Fleet
from support.loads.fleet_load import eventually
from support.network.firewall import Firewall, own_loopback

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

#: Consul's gossip connects from this address, and its calls from the agent's own.
UNBOUND = "127.0.0.1"


@pytest.fixture
def firewall() -> Iterator[Firewall]:
    with own_loopback() as firewall:
        yield firewall


def test_a_switch_with_a_lax_server_a_firewall_and_a_dying_terminal(
    tmp_path: Path, firewall: Firewall
) -> None:
    fleet = Fleet(tmp_path, servers=2, clients=2, new=2)
    (named, other), (first, second) = fleet.new.servers, fleet.clients
    lax = other.write_config("90-lax.json", {"acl": {"default_policy": "allow"}})
    with fleet:
        firewall.block(UNBOUND, *rpc_of(other))
        found = problems(fleet, f"-client={second.http_address}")
        assert "acl.default_policy: deny on server1; allow on server2" in found["blocker settings"]
        assert found["blocker firewall"] == (
            "consul-client1, consul-client2 cannot connect to the RPC port of server2."
        )
        firewall.allow(UNBOUND, *rpc_of(other))
        lax.unlink()
        other.kill()
        fleet.new.start()

        # The check cannot see these rules. The first run fails at the last stop.
        block_clients(fleet, firewall)
        stop = f"cd {shlex.quote(str(tmp_path))} && mkdir once && kill -KILL $(cat pids/{{name}})"
        _, output = run(fleet, f"-stop-command={stop}")
        assert "warnings 0, blockers 0" in output
        assert "and from consul-client1." in output  # the other one did not get the token
        assert "Stopping the last" in output
        for agent in named, *(each for each in fleet.old.servers if each.is_running):
            assert status(agent)[:2] == (3, "frozen")

        # This run loses its terminal, and its stop command ends only after the join.
        (tmp_path / "once").rmdir()
        stop += " && until rm joined; do sleep 0.1; done && echo done && touch disabled"
        with fleet.switching("-wait=0s", f"-stop-command={stop}") as process:
            assert process.stdout is not None
            process.stdout.readline()
            process.stdout.close()
            process.send_signal(signal.SIGHUP)
            eventually(lambda: first.name in alive_seen_by(named), "the join")
            (tmp_path / "joined").touch()
            assert (process.wait(), (tmp_path / "disabled").exists()) == (1, True)
        assert status(named) == (3, "silent-clients", {first.name: [], second.name: []})
        code, output = run(fleet, "-wait=0s")
        assert (code, "Going back loses nothing" in output) == (1, True), output

        firewall.allow(first.address, *rpc_of(other))
        eventually(lambda: first.client.kv_put("first", b"1"), "a write")
        code, output = run(fleet, "-wait=0s")
        assert (code, "loses nothing" in output) == (2, False), output
        assert "No recent call has come from consul-client2." in output
        assert "No client has called server1" in output
        assert status(named) == (3, "silent-clients", {first.name: [other.name], second.name: []})

        firewall.allow(second.address, *rpc_of(named))
        eventually(lambda: second.client.kv_put("second", b"1"), "a write")
        assert status(named)[:2] == (2, "clients")
        named.client.put("/v1/operator/freeze?stage=frozen")
        eventually(lambda: status(named)[:2] == (3, "going-back"), "the freeze")


@pytest.mark.campaign
def test_going_back_is_free_while_no_client_has_called(tmp_path: Path, firewall: Firewall) -> None:
    with Fleet(tmp_path, servers=3, clients=1, new=3) as fleet:
        client = fleet.clients[0].client
        session = client.put("/v1/session/create").json()["ID"]
        assert client.put(f"/v1/kv/lock?acquire={session}").json()
        block_clients(fleet, firewall)
        code, output = run(fleet, "-wait=12s")
        assert (code, output.count("Going back loses nothing")) == (1, 2), output

        for server in (*fleet.new.servers, *fleet.old.servers):
            server.kill()
        for server in fleet.old.servers:
            server.start(wait=False)
        eventually(lambda: client.delete("/v1/kv/registry-from-consul"), "a write in Consul")
        eventually(lambda: status(fleet.clients[0])[1] == "before-switch", "the former stage")
        assert eventually(lambda: client.get("/v1/kv/lock").json(), "it")[0]["Session"] == session


def rpc_of(server: AgentProcess) -> tuple[str, int]:
    return server.address, server.ports["server"]


def block_clients(fleet: Fleet, firewall: Firewall) -> None:
    for client in fleet.clients:
        for server in fleet.new.servers:
            firewall.block(client.address, *rpc_of(server))


def run(fleet: Fleet, *flags: str) -> tuple[int, str]:
    with fleet.switching(*flags) as process:
        output, _ = process.communicate()
    print(output)
    return process.returncode, output


def ask(agent: AgentProcess, *words: str) -> tuple[int, Any]:
    command = [sys.executable, "-m", "registry", "from-consul", *words, "-format=json"]
    command += [f"-http-addr={agent.http_address}", f"-token={MASTER_TOKEN}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.stdout, done.stderr
    return done.returncode, json.loads(done.stdout)


def problems(fleet: Fleet, *flags: str) -> dict[str, str]:
    source = (f"-source-token={MASTER_TOKEN}", fleet.clients[0].http_address)
    _, answer = ask(fleet.new.servers[0], "check", *flags, *source)
    return {f"{each['Level']} {each['Topic']}": each["Text"] for each in answer["Findings"]}


def status(agent: AgentProcess) -> tuple[int, str, dict[str, list[str]]]:
    """Return the exit status, the stage, and the servers that each client has called."""
    code, answer = ask(agent, "status")
    known = [each for each in answer["Agents"] if each["LastCalls"] is not None]
    return code, answer["Stage"], {each["Name"]: list(each["LastCalls"]) for each in known}
