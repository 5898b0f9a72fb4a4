"""Our servers replace Consul's in their directories."""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from registry.features.from_consul.server.consul_log import PROGRAM_FILE, PROGRAM_VARIABLE
from registry.testing.agent_cluster import alive_seen_by, loopback_address
from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register
from support.from_consul.consul import (
    MASTER_TOKEN,
    ConsulAgent,
    ConsulCluster,
    FleetSecurity,
    consul_version,
    joining,
    the_consul,
    use_token,
)
from support.from_consul.consul_fleet import BRIDGE_FLAG

pytestmark = [pytest.mark.slow, pytest.mark.essential]

Successor = Callable[..., AgentProcess]

#: Gossip does not notice a stopped server, so the clients go on listing it as Consul's.
PATIENT = {"gossip_lan": {"suspicion_mult": 100}}


@pytest.fixture
def successor(monkeypatch: pytest.MonkeyPatch) -> Iterator[Successor]:
    """Makes our server with the files of one of Consul."""
    monkeypatch.setenv(PROGRAM_VARIABLE, the_consul().command[0])
    with ExitStack() as stack:

        def make(old: AgentProcess, *flags: str) -> AgentProcess:
            new = AgentProcess(
                old.root,
                name=old.name,
                address=old.address,
                ports=old.ports,
                arguments=("-server", *flags),
            )
            use_token(new, MASTER_TOKEN)
            stack.callback(new.kill)
            return new

        yield make


def hold_lock(agent: AgentProcess, checks: tuple[str, ...] = ("serfHealth", "db")) -> str:
    """Return a session that ends if one of the `checks` is critical or missing for a moment."""
    check = {"CheckID": "db", "TCP": agent.http_address, "Interval": "1h", "Status": "passing"}
    register(agent.client, "db", Check=check)
    path = f"/v1/health/node/{agent.name}"
    wait_until(lambda: len(agent.client.get(path).json()) == 2, "both checks")
    body = {"Checks": checks}
    session: str = agent.client.put("/v1/session/create", json_body=body).json()["ID"]
    assert agent.client.put(f"/v1/kv/lock/{agent.name}", {"acquire": session}).json()
    return session


def holders(agent: AgentProcess) -> set[str]:
    found = agent.client.get("/v1/kv/lock/", {"recurse": "", "stale": ""}).json()
    return {each.get("Session", "") for each in found}


def voters(agent: AgentProcess) -> set[tuple[str, str]]:
    servers = agent.client.get("/v1/operator/raft/configuration").json()["Servers"]
    return {(each["ID"], each["Address"]) for each in servers if each["Voter"]}


def start_together(*agents: AgentProcess) -> None:
    for agent in agents:
        agent.start(wait=False)
    for agent in agents:
        wait_until(agent.is_ready, agent.log_tail, seconds=60)


def test_a_single_server(
    tmp_path: Path, successor: Successor, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ConsulAgent(tmp_path) as consul:
        session = hold_lock(consul)
        before = voters(consul)
        index = consul.client.get("/v1/kv/lock/test-node").json()[0]["ModifyIndex"]
        if consul_version() >= (1, 22):  # from then on, the entry gets a virtual IP
            wait_until(lambda: "virtual IP" in consul.log_tail(), consul.log_tail)
        consul.client.put("/v1/config", json_body={"Kind": "service-defaults", "Name": "db"})
    ours = successor(consul, "-bootstrap")
    start = ("agent", "-server", f"-config-dir={ours.config_dir}")
    with monkeypatch.context() as image:
        image.delenv(PROGRAM_VARIABLE)
        image.setenv("PATH", str(tmp_path))
        assert f"/bin/consul {ours.data_dir / PROGRAM_FILE}" in ours.run(*start, status=1)
    monkeypatch.delenv(PROGRAM_VARIABLE)
    (ours.data_dir / PROGRAM_FILE).symlink_to(the_consul().command[0])
    with ours:
        assert (holders(ours), voters(ours)) == ({session}, before)
        assert "db" in ours.client.get("/v1/agent/services").json()
        assert ours.client.get("/v1/config/service-defaults").json()
        ours.client.put("/v1/kv/later")

    again = subprocess.run([*the_consul().command, *start], capture_output=True, timeout=60)
    assert b"failed to parse peers.json" in again.stdout + again.stderr
    with ours:
        assert ours.client.get("/v1/kv/later").json()[0]["ModifyIndex"] > index
        assert holders(ours) == {session}


def test_a_client_keeps_its_lock_although_consul_had_not_written_it_down(
    tmp_path: Path, successor: Successor
) -> None:
    with ConsulCluster(tmp_path, servers=1, clients=0, config=PATIENT) as old:
        (consul,) = old.servers
        with ConsulAgent(
            tmp_path / "client",
            name="client",
            arguments=(),
            address=loopback_address(),
            ports=consul.ports,
            config=joining(consul) | {"gossip_lan": {"probe_interval": "1h"}},
        ) as client:
            session = hold_lock(client)
            consul.kill()
            (consul.data_dir / "serf/local.snapshot").write_text("")
            with successor(consul, "-bootstrap", BRIDGE_FLAG) as ours:
                wait_until(lambda: "client" in alive_seen_by(ours), ours.log_tail, seconds=10)
                assert holders(ours) == {session}


def test_three_servers_of_which_one_lags_and_comes_first(
    tmp_path: Path, successor: Successor
) -> None:
    security = FleetSecurity(tmp_path)
    with ConsulCluster(
        tmp_path,
        clients=1,
        config=PATIENT,
        server_config=security.server(),
        client_config=security.client(),
        token=MASTER_TOKEN,
    ) as old:
        client = old.clients[0]
        leader = client.client.get("/v1/status/leader").json()
        servers = sorted(old.servers, key=lambda each: leader.startswith(f"{each.address}:"))
        # Consul restarts on the first server, and then reports the check `db` there as critical.
        sessions = {hold_lock(servers[0], ("serfHealth",)), *map(hold_lock, servers[1:])}
        before = voters(client)
        ours = [successor(each, "-bootstrap-expect=3", BRIDGE_FLAG) for each in servers]
        sessions.add(hold_lock(client))

        servers[0].kill()
        ours[0].start(wait=False)
        wait_until(lambda: "replace Consul also on" in ours[0].log_tail(), ours[0].log_tail)
        assert ours[0].stop() == 0
        servers[0].start()  # the way back is still free
        servers[0].kill()
        servers[2].client.put("/v1/kv/last")
        for each in servers[1:]:
            each.kill()
        start_together(*ours)

        def has_only_our_servers() -> bool:
            found = client.client.get("/v1/catalog/service/consul").json()
            return ["version" in each["ServiceMeta"] for each in found] == [False] * 3

        wait_until(lambda: client.is_ready() and has_only_our_servers(), "a reconciled catalog")
        for agent in (*ours, client):
            assert (holders(agent), voters(agent)) == (sessions, before)
            assert agent.client.get("/v1/kv/last", {"stale": ""}).json()
        assert len(client.client.get("/v1/health/service/db", {"passing": ""}).json()) == 4
