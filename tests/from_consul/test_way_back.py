"""`registry to-consul` with a real Consul. `test_round_trip.py` has whole fleets, with Patroni."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from registry.cli.to_consul import beside
from registry.cli.to_consul.arrival import Arrivals, finish
from registry.cli.to_consul.handover import Plan
from registry.client import ApiError
from registry.testing.agent_cluster import loopback_address, rpc_address
from registry.testing.process import AgentProcess, wait_until
from registry.values.consul_report import HANDOVER_KEY
from support.agents.commands import command
from support.from_consul.consul import (
    MASTER_TOKEN,
    ConsulAgent,
    FleetSecurity,
    joining,
    the_consul,
    use_token,
)
from support.from_consul.consul_fleet import BRIDGE
from support.from_consul.ways import (
    BACK_IN_PLACE_STEPS,
    BACK_STEPS,
    run_with_kills,
    shell_command,
    swap,
    version_flag,
)
from support.loads.fleet_load import eventually
from support.log_engines.chosen_engine import name_argument, shared_engine
from support.log_engines.engines import engine_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

FRESH_TOKEN = "ffffffff-2222-3333-4444-555555555555"
PATIENT = {"gossip_lan": {"suspicion_mult": 200}}


class Site:
    """One server of ours, and further agents with the same ports."""

    def __init__(self, root: Path, stack: ExitStack) -> None:
        self._root, self._stack = root, stack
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
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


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


def test_locks_deletions_and_revocations_go_back_although_each_step_is_killed(site: Site) -> None:
    """The client has its certificate from our auto_encrypt, and Consul another first token."""
    signing = site.security.server() | {"auto_encrypt": {"allow_tls": True}}
    ours = site.start(signing | BRIDGE | PATIENT)
    keys = {k: v for k, v in site.security.client().items() if k not in ("cert_file", "key_file")}
    keys |= {"verify_incoming": False, "auto_encrypt": {"tls": True}} | joining(ours)
    client = site.consul("client", keys, ()).start()
    trusted = ours.root / "both.pem"
    roots = [each["RootCert"] for each in ours.client.get("/v1/connect/ca/roots").json()["Roots"]]
    trusted.write_text("".join([Path(signing["ca_file"]).read_text(), *roots]))
    signing["acl"]["tokens"]["master"] = FRESH_TOKEN
    consul = site.consul("fresh", signing | {"ca_file": str(trusted)}).start()
    first_token = {"X-Consul-Token": FRESH_TOKEN}
    eventually(partial(consul.client.get, "/v1/acl/token/self", headers=first_token), "ACLs")
    check = make_history(client)

    words = [f"-consul-token={FRESH_TOKEN}", consul.http_address]
    assert "[auto-encrypt]" in site.to_consul("check", *words, status=2)
    with shell_command(lambda _: ours.kill()) as stop:
        words += [f"-stop-command={stop}", "-accept=auto-encrypt,gossip-key"]
        run_with_kills(ours, ["to-consul", "run", *words], BACK_STEPS)
    check()
    assert consul.client.get("/v1/status/peers").json() == [rpc_address(consul)]
    nodes = consul.client.get("/v1/catalog/service/consul").json()
    assert [each["Node"] for each in nodes] == ["fresh"]

    ours.start()
    for method, path in ("GET", "kv/leader"), ("PUT", "kv/leader"), ("GET", "acl/token/self"):
        with pytest.raises(ApiError, match="No cluster leader"):
            ours.client.request(method, f"/v1/{path}", {"stale": True})
    assert "stop Consul on fresh" in site.to_consul("abort", "-force", status=1)


def test_a_server_goes_back_in_place_although_each_step_is_killed(site: Site) -> None:
    consul = site.consul("ours", {})
    ours = site.start(site.security.server())
    check, words = make_history(ours), ["-in-place", version_flag(), "-accept=streaming"]
    printed = site.to_consul("run", *words, "-swap-command=echo oops; false", status=1)
    assert "failed: exit status 1. oops" in printed
    assert "handed over" in site.to_consul("status", status=2)
    ours.kill()
    (ours.data_dir / "raft/snapshots/from-registry/state.bin").write_text("of a later version")
    consul.start(wait=False)
    wait_until(lambda: not consul.is_running, "the end of Consul")
    ours.start()
    site.to_consul("abort")
    check()
    with shell_command(lambda _: swap(ours, consul)) as line:
        run_with_kills(
            ours, ["to-consul", "run", *words, f"-swap-command={line}"], BACK_IN_PLACE_STEPS
        )
    assert consul.is_running
    check()


def test_a_server_on_an_engine_goes_back_and_over_with_a_new_address_at_each_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As in a container, where the swap also ends the command."""
    monkeypatch.setenv("REGISTRY_CONSUL_PROGRAM", the_consul().command[0])
    flags = "-server", "-bootstrap", *shared_engine("postgres").founding_arguments, name_argument()
    run = "to-consul", "run", "-in-place", version_flag(), "-accept=config-keys"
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


def test_a_failed_copy_thaws_and_a_slow_run_overwrites_nothing(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    consul = site.consul("fresh", {}).start(wait=False)
    ours = site.start({})
    eventually(consul.is_ready, "Consul's leader")
    ours.client.kv_put("a", b"old")
    run = partial(site.to_consul, "run", consul.http_address, status=1)
    with monkeypatch.context() as patch:
        patch.setattr(beside, "unexplained", lambda *_: ["key a is missing"])
        assert "take writes again" in run()
    assert ours.client.kv_put("b", b"")
    consul.client.kv_put("theirs", b"")
    assert "would destroy the key theirs" in run()
    consul.client.kv_delete("theirs")

    def overtaken(*arguments: Any) -> beside.GuardedUpload:
        monkeypatch.undo()
        assert "stop command for ours failed" in run("-stop-command=false")
        consul.client.kv_put("a", b"new")
        return beside.GuardedUpload(*arguments)

    monkeypatch.setattr(beside, "GuardedUpload", overtaken)
    assert "has taken over" in run()
    assert [consul.client.kv_get(key) for key in "ab"] == [b"new", b""]


def test_our_servers_stay_if_no_client_reaches_consul(site: Site, tmp_path: Path) -> None:
    """Consul's certificate is from another authority."""
    no_acls = {"acl": {"enabled": False}}
    consul = site.consul("fresh", FleetSecurity(tmp_path / "other").server() | no_acls)
    consul.start(wait=False)
    ours = site.start(site.security.server() | no_acls | BRIDGE | PATIENT)
    client = site.consul("client", site.security.client() | no_acls | joining(ours), ()).start()
    eventually(consul.is_ready, "Consul's leader")
    words = "-wait=1ms", "-stop-command=false", "-accept=certificate-issuer,gossip-key"
    assert "No client agent" in site.to_consul("run", consul.http_address, *words, status=1)

    def is_listed() -> bool:
        members = client.client.get("/v1/agent/members").json()
        return any(each["Name"] == "ours" and each["Status"] in (1, 2) for each in members)

    assert is_listed()
    site.to_consul("run", consul.http_address, "-wait=0", *words[1:], status=1)
    eventually(lambda: not is_listed(), "our server leaves before its stop")
    consul.kill()
    assert "add -force" in site.to_consul("abort", status=1)
    site.to_consul("abort", "-force")
    eventually(partial(client.client.kv_put, "a", b""), "a write of the client")
    assert ours.client.kv_get(HANDOVER_KEY) is None


def test_a_coordinate_counts_as_a_call_and_an_absent_client_fails(site: Site) -> None:
    consul = site.consul("fresh", {}, ("-dev", "-grpc-port=-1")).start().client
    clients = {name: f"{loopback_address()}:1" for name in ("calls", "dead")}
    for name in clients:
        consul.put("/v1/catalog/register", json_body={"Node": name, "Address": "10.0.0.1"})
    plan = Plan(datacenter="dc1", servers=(), version="", clients=clients)
    arrivals = Arrivals(consul, plan)
    consul.put("/v1/coordinate/update", json_body={"Node": "calls", "Coord": {"Vec": [0] * 8}})
    arrivals.await_first(60)
    assert arrivals.unseen == {"dead"}
    assert not finish(consul, arrivals, wait_s=0.001)
    assert "dead" not in consul.get("/v1/health/state/passing").text
    assert "dead" in consul.get("/v1/health/state/critical").text
