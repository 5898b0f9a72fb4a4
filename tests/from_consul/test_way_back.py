"""`registry to-consul` with a real Consul. `test_round_trip.py` has whole fleets, with Patroni."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from registry_consul_move.to_consul.arrival import Arrivals, finish
from registry_consul_move.to_consul.handover import Plan

from registry.client import ApiError
from registry.testing.agent_cluster import loopback_address
from registry.testing.process import AgentProcess, wait_until
from support.agents.commands import command
from support.from_consul.consul import (
    MASTER_TOKEN,
    ConsulAgent,
    FleetSecurity,
    consul_version,
    joining,
    use_token,
)
from support.from_consul.consul_fleet import BRIDGE_FLAG
from support.from_consul.ways import (
    BACK_IN_PLACE_STEPS,
    run_with_kills,
    shell_command,
    swap,
)
from support.loads.fleet_load import eventually
from support.log_engines.chosen_engine import name_argument, shared_engine
from support.log_engines.engines import engine_of

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("consul_installed"),
    pytest.mark.timeout(300),
]

PATIENT = {"gossip_lan": {"suspicion_mult": 200}}


class SamePorts:
    """One server of ours, and further agents with the same ports."""

    def __init__(self, root: Path, stack: ExitStack) -> None:
        self._root = root
        self._stack = stack
        self.security = FleetSecurity(root / "tls")
        self.ours = AgentProcess(root / "ours", name="ours", address=loopback_address())
        stack.callback(self.ours.kill)

    def start(self, config: dict[str, Any]) -> AgentProcess:
        self.ours.write_config("given.json", config)
        use_token(self.ours, MASTER_TOKEN)
        return self.ours.start()

    def consul(
        self, name: str, config: dict[str, Any], flags: Sequence[str] = ("-server", "-bootstrap")
    ) -> ConsulAgent:
        agent = ConsulAgent(
            self._root / name,
            name=name,
            arguments=flags,
            address=self.ours.address if name == "ours" else loopback_address(),
            ports=self.ours.ports,
            config=config | PATIENT,
            token=MASTER_TOKEN,
        )
        self._stack.callback(agent.kill)
        return agent

    def to_consul(self, verb: str, *words: str, status: int = 0) -> str:
        words = ("to-consul", verb, f"-token={MASTER_TOKEN}", *words)
        return " ".join(command(self.ours, *words, status=status).split())


@pytest.fixture
def site(tmp_path: Path) -> Iterator[SamePorts]:
    with ExitStack() as stack:
        yield SamePorts(tmp_path, stack)


def make_history(agent: AgentProcess) -> Callable[[], None]:
    """Pass on a lock, delete a key and revoke a token. Returns the check that all that holds."""
    client = agent.client
    create = partial(client.put, "/v1/session/create", json_body={"TTL": "10m"})
    first, second = (eventually(create, "a session").json()["ID"] for _ in range(2))
    for verb, session in ("acquire", first), ("release", first), ("acquire", second):
        assert client.put("/v1/kv/leader", {verb: session}, body=session.encode()).json()
    client.kv_put("deleted", b"")
    client.kv_delete("deleted")
    token = client.put("/v1/acl/token", json_body={}).json()
    client.delete(f"/v1/acl/token/{token['AccessorID']}")
    before = client.get("/v1/kv/", {"recurse": True})

    def check() -> None:
        after = eventually(partial(client.get, "/v1/kv/", {"recurse": True}), "the keys")
        assert after.json() == before.json()
        assert after.index >= before.index
        client.put(f"/v1/session/renew/{second}")
        assert not client.put("/v1/kv/leader", {"acquire": first}).json()
        with pytest.raises(ApiError, match="ACL not found"):
            client.get("/v1/kv/leader", headers={"X-Consul-Token": token["SecretID"]})

    return check


@pytest.mark.essential
def test_a_server_goes_back_in_place_although_each_step_is_killed(site: SamePorts) -> None:
    consul = site.consul("ours", {})
    ours = site.start(site.security.server())
    check = make_history(ours)
    printed = site.to_consul("run", "-swap-command=echo oops; false", status=1)
    assert "failed: exit status 1. oops" in printed
    assert "ours: the registry answers" in printed
    ours.kill()
    (ours.data_dir / "raft/snapshots/from-registry/state.bin").write_text("of a later version")
    consul.start(wait=False)
    wait_until(lambda: not consul.is_running, "the end of Consul")
    ours.start()
    site.to_consul("abort")
    check()
    with shell_command(lambda _: swap(ours, consul)) as line:
        run_with_kills(ours, ["to-consul", "run", f"-swap-command={line}"], BACK_IN_PLACE_STEPS)
    assert consul.is_running
    check()


def test_a_client_with_our_certificate_follows_the_server_back(site: SamePorts) -> None:
    signing = site.security.server() | {"auto_encrypt": {"allow_tls": True}}
    consul = site.consul("ours", {})
    ours = site.ours = AgentProcess(
        consul.root,
        arguments=("-server", "-bootstrap", BRIDGE_FLAG),
        name=consul.name,
        address=consul.address,
        ports=consul.ports,
    )
    ours.write_config("given.json", signing)
    use_token(ours, MASTER_TOKEN)
    keys = {k: v for k, v in site.security.client().items() if k not in ("cert_file", "key_file")}
    keys |= {"verify_incoming": False, "auto_encrypt": {"tls": True}} | joining(ours)
    with ours:
        check = make_history(site.consul("client", keys, ()).start())
        assert "RootCert" in site.to_consul("check")
        roots = ours.client.get("/v1/connect/ca/roots").json()["Roots"]
        trusted = ours.root / "both.pem"
        authority = Path(signing["ca_file"]).read_text()
        trusted.write_text("".join([authority, *(each["RootCert"] for each in roots)]))
        ours.write_config("given.json", signing | {"ca_file": str(trusted)})
        with shell_command(lambda _: swap(ours, consul)) as line:
            run_with_kills(ours, ["to-consul", "run", f"-swap-command={line}"])
    check()


def test_a_refused_configuration_stops_nothing_and_a_failed_swap_can_be_finished(
    site: SamePorts,
) -> None:
    consul = site.consul("ours", {"ui": True}).start()
    consul.client.kv_put("of-consul", b"")
    consul.kill()
    ours = site.start({})
    assert "ui_config" not in ours.log_tail()
    assert "warnings 0, blockers 0" in site.to_consul("check")

    key = {"ui_config": {"enabled": True}} if consul_version() < (1, 9) else {"restart_grace": "1s"}
    refused = ours.write_config("later.json", key)
    assert f"not know {min(key)}" in site.to_consul("run", "-swap-command=false", status=1)
    assert ours.client.kv_put("of-ours", b"")
    refused.unlink()

    with shell_command(lambda _: ours.kill()) as kill:
        printed = site.to_consul("run", f"-swap-command={kill}; false", status=1)
    assert "ours: nothing answers Start Consul on ours." in printed
    assert "Nothing answers at" in site.to_consul("abort", status=1)
    consul.start()
    assert "is complete" in site.to_consul("run", "-swap-command=false")
    assert consul.client.get("/v1/kv/", {"keys": True}).json() == ["of-consul", "of-ours"]


def test_a_server_on_an_engine_goes_back_and_over_with_a_new_address_at_each_start(
    tmp_path: Path,
) -> None:
    """As in a container, where the swap also ends the command."""
    flags = "-server", "-bootstrap", *shared_engine("postgres").founding_arguments, name_argument()
    run = "to-consul", "run"
    with AgentProcess(tmp_path, arguments=flags, address=loopback_address()) as ours:
        assert engine_of(ours.client) == "postgres"
        ours.client.kv_put("of-ours", b"")
        assert "The swap command" in ours.run(*run, "-swap-command=false", status=1)
    with ConsulAgent(tmp_path, address=loopback_address()) as consul:
        assert "is complete" in command(consul, *run, "-swap-command=false")
        consul.client.kv_put("of-consul", b"")
    with AgentProcess(tmp_path, arguments=flags, address=loopback_address()) as ours:
        assert ours.client.get("/v1/kv/", {"keys": True}).json() == ["of-consul", "of-ours"]
        assert engine_of(ours.client) == "raft"


def test_a_coordinate_counts_as_a_call_and_an_absent_client_fails(site: SamePorts) -> None:
    consul = site.consul("fresh", {}, ("-dev", "-grpc-port=-1")).start().client
    clients = {name: f"{loopback_address()}:1" for name in ("calls", "dead")}
    for name in clients:
        consul.put("/v1/catalog/register", json_body={"Node": name, "Address": "10.0.0.1"})
    plan = Plan(datacenter="dc1", servers=(), version="", clients=clients)
    arrivals = Arrivals(consul, plan)
    consul.put("/v1/coordinate/update", json_body={"Node": "calls", "Coord": {"Vec": [0] * 8}})

    def has_seen_the_call() -> bool:
        arrivals.await_all(0)
        return arrivals.unseen == {"dead"}

    eventually(has_seen_the_call, "the new coordinate")
    assert not finish(consul, arrivals, wait_s=0.001)
    assert "dead" not in consul.get("/v1/health/state/passing").text
    assert "dead" in consul.get("/v1/health/state/critical").text
