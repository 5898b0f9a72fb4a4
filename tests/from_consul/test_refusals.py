"""`from-consul check`, and a `from-consul run` that must not switch, with a real Consul.

Most tests share two Consul servers with one client, and one of our servers. Each leaves Consul
running. `test_migration.py` has the switch that succeeds.
"""

from __future__ import annotations

import json
import shlex
from base64 import b64encode
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from registry.cli.from_consul.server_port import greet
from registry.cli.main import main
from registry.testing.agent_cluster import AgentCluster, Host
from registry.testing.command_line import Outcome
from registry.testing.process import START_LIMIT_S, AgentProcess, wait_until
from registry.values.consul_report import PLAN_KEY
from support.access.authorities import OTHER_KEY
from support.from_consul.consul import MASTER_TOKEN, ConsulCluster, FleetSecurity, use_token

pytestmark = pytest.mark.slow

NEW_TOKEN = "99999999-2222-3333-4444-555555555555"


@dataclass
class Fleet:
    old: ConsulCluster
    new: AgentProcess
    capfd: pytest.CaptureFixture[str]

    def command(self, name: str, *flags: str) -> Outcome:
        """Run a command for the URL of the leader. Later flags replace earlier ones."""
        target = (f"-http-addr={self.new.http_address}", f"-token={NEW_TOKEN}")
        words = (*target, f"-source-token={MASTER_TOKEN}", *flags, self.old.leader().http_address)
        self.capfd.readouterr()
        return Outcome(main(["from-consul", name, *words]), *self.capfd.readouterr())

    def check(self, *flags: str) -> tuple[int, dict[str, str]]:
        """Return the exit status, and the text of each warning and blocker by its topic."""
        outcome = self.command("check", "-format=json", *flags)
        assert outcome.out, outcome.err
        findings = json.loads(outcome.out)["Findings"]
        return outcome.status, {f["Topic"]: f["Text"] for f in findings if f["Level"] != "note"}


def has_acls(server: AgentProcess) -> bool:
    return server.client.get("/v1/acl/token/self", accept=(200, 401, 403, 500)).status == 200


@pytest.fixture(scope="module")
def clusters(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[ConsulCluster, AgentProcess]]:
    root = tmp_path_factory.mktemp("refusals")
    security = FleetSecurity(root)
    old = ConsulCluster(
        root,
        servers=2,
        clients=1,
        server_config=security.server() | {"performance": {"raft_multiplier": 5}},
        client_config=security.client(),
        token=MASTER_TOKEN,
    )
    config = security.server() | {"plugins": {"settings": {"consul-bridge": {"enabled": True}}}}
    config["acl"]["tokens"]["master"] = NEW_TOKEN
    new = AgentCluster(root, servers=1, config=config)
    use_token(new.servers[0], NEW_TOKEN)
    with old, new:
        wait_until(lambda: all(map(has_acls, old.servers)), "the end of the legacy mode of ACLs")
        yield old, new.servers[0]


@pytest.fixture
def fleet(clusters: tuple[ConsulCluster, AgentProcess], capfd: pytest.CaptureFixture[str]) -> Fleet:
    return Fleet(*clusters, capfd)


def test_a_plain_fleet_is_ready_and_check_writes_no_key(fleet: Fleet) -> None:
    assert fleet.check() == (0, {})
    assert fleet.old.leader().client.kv_get(PLAN_KEY) is None
    assert fleet.new.client.kv_get(PLAN_KEY) is None


def test_both_kinds_of_servers_show_their_certificates(fleet: Fleet) -> None:
    old, new = (
        greet(server.address, server.ports["server"], has_tls=True)
        for server in (fleet.old.servers[0], fleet.new)
    )
    assert old == new
    assert (new.is_served, bool(new.issuer), "server.dc1.consul" in new.names) == (True,) * 3


def test_a_proxy_is_a_warning_that_keeps_run_from_beginning(fleet: Fleet) -> None:
    consul = fleet.old.leader().client
    proxy = {
        "Kind": "connect-proxy",
        "Service": "web-proxy",
        "Port": 1,
        "Proxy": {"DestinationServiceName": "web"},
    }
    consul.put(
        "/v1/catalog/register", json_body={"Node": "far", "Address": "10.0.0.1", "Service": proxy}
    )
    try:
        status, found = fleet.check()
        outcome = fleet.command("run", "-stop-command=false", "-accept=changed-services")
        accepted = fleet.check("-accept=pause,mesh", "-accept=changed-services")
    finally:
        consul.put("/v1/catalog/deregister", json_body={"Node": "far"})
    assert status == 2
    assert "web-proxy" in found["mesh"]
    assert (outcome.status, "-accept=mesh" in outcome.err) == (1, True), outcome
    assert "[mesh]" in outcome.out
    assert accepted == (0, {})


def test_new_servers_with_a_key_are_not_overwritten(fleet: Fleet) -> None:
    fleet.new.client.kv_put("precious", b"1")
    try:
        status, found = fleet.check()
        outcome = fleet.command("run", "-stop-command=false", "-accept=not-empty")
    finally:
        fleet.new.client.kv_delete("precious")
    assert status == 3
    assert "precious" in found["not-empty"]
    assert (outcome.status, "blockers" in outcome.err) == (1, True)


def test_a_wrong_token_and_consul_as_the_target_get_one_line(fleet: Fleet) -> None:
    denied = fleet.command("check", f"-source-token={NEW_TOKEN}")
    assert (denied.status, "global-management" in denied.err) == (1, True)
    itself = fleet.command("run", f"-http-addr={fleet.old.leader().http_address}")
    assert (itself.status, "is not one of the new servers" in itself.err) == (1, True)


def test_a_stop_command_that_fails_leaves_consul_at_work(fleet: Fleet) -> None:
    outcome = fleet.command("run", "-stop-command=exit 7")
    assert outcome.status == 1
    assert "failed: exit status 7" in outcome.err
    assert fleet.old.leader().client.kv_put("still", b"works")


def test_a_copy_is_made_again_after_consul_has_gone_on(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """The first run cannot stop the leader, and the operator goes back. There are no clients."""
    old = ConsulCluster(tmp_path, servers=2, config={"performance": {"raft_multiplier": 3}})
    with old, AgentCluster(tmp_path, servers=1) as new:
        fleet = Fleet(old, new.servers[0], capfd)
        wait_until(lambda: writes(old.leader(), "early"), "a write", seconds=START_LIMIT_S)
        once = f"mkdir {shlex.quote(str(tmp_path / 'once'))} && {killing(old)}"
        first = fleet.command("run", f"-stop-command={once}")
        assert (first.status, "To go back" in first.err) == (1, True), first
        assert fleet.new.client.kv_get("early") == b"1"

        wait_until(lambda: len(old.running) == 1, "the end of the follower's process")
        old.start()
        wait_until(lambda: writes(old.leader(), "late"), "a write", seconds=START_LIMIT_S)
        second = fleet.command("run", f"-stop-command={killing(old)}")
        assert (second.status, "Discarding the copy" in second.out) == (0, True), second
        assert [entry["Key"] for entry in fleet.new.client.kv_list("")] == ["early", "late"]
        nodes = fleet.new.client.get("/v1/catalog/nodes").json()
        assert {node["Node"] for node in nodes} <= {fleet.new.name}


def test_the_clients_know_whether_consul_has_gone_on_between_two_runs(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    key = {"encrypt": b64encode(OTHER_KEY).decode()}
    config = key | {"performance": {"raft_multiplier": 3}}
    old = ConsulCluster(tmp_path, servers=2, clients=1, config=config)
    old.move([Host(agent.address, old.agents[0].ports) for agent in old.agents])
    bridge = {"plugins": {"settings": {"consul-bridge": {"enabled": True}}}}
    with old, AgentCluster(tmp_path, servers=1, config=key | bridge) as new:
        fleet, client = Fleet(old, new.servers[0], capfd), old.clients[0]

        def event_time(agent: AgentProcess) -> int:
            return int(agent.client.get("/v1/agent/self").json()["Stats"]["serf_lan"]["event_time"])

        def write_and_spread(name: str, since: int) -> None:
            wait_until(lambda: writes(old.leader(), name), "a write", seconds=START_LIMIT_S)
            wait_until(
                lambda: since < event_time(client) == event_time(old.leader()),
                "the event of the new leader",
                seconds=START_LIMIT_S,
            )

        def start_and_write(name: str) -> None:
            before = event_time(client)
            old.start()
            write_and_spread(name, before)

        def run(*flags: str) -> Outcome:
            words = (f"-http-addr={fleet.new.http_address}", *flags)
            capfd.readouterr()
            status = main(["from-consul", "run", *words, url])
            return Outcome(status, *capfd.readouterr())

        def stop_all() -> None:
            for server in old.servers:
                server.kill()

        def copy_and_stop(name: str) -> None:
            once = f"mkdir {shlex.quote(str(tmp_path / name))} && {killing(old)}"
            outcome = run(f"-stop-command={once}")
            assert "Stopping the last" in outcome.out, outcome
            assert f"and from {client.name}." in outcome.out  # it needs no token
            stop_all()

        write_and_spread("early", 0)
        url = old.leader().http_address
        copy_and_stop("first")
        start_and_write("late")
        stop_all()
        refused = run()
        assert (refused.status, "-trust-copy" in refused.err) == (1, True), refused

        start_and_write("last")
        url = old.leader().http_address
        copy_and_stop("second")
        resumed = run()
        assert resumed.status == 0, resumed
        assert [entry["Key"] for entry in fleet.new.client.kv_list("")] == ["early", "last", "late"]


def killing(old: ConsulCluster) -> str:
    """Return a stop command for these servers."""
    cases = [f"{each.name}) kill -9 {each.process.pid};;" for each in old.servers if each.process]
    return f"case {{name}} in {' '.join(cases)} esac"


def writes(server: AgentProcess, key: str) -> bool:
    return server.client.put(f"/v1/kv/{key}", body=b"1", accept=(200, 500)).status == 200
