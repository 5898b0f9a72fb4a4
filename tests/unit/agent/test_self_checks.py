"""The self-checks of whole agents, as the API, `status`, gauges and `ok-to-stop` show them."""

import asyncio
import base64
import re
import shutil
import threading
from contextlib import AsyncExitStack
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from registry.agent.caller import Caller
from registry.agent.self_checks import core, scheduler, tokens
from registry.agent.self_checks.settings import differences, shared_settings
from registry.agent.telemetry import state_counts
from registry.calls.self_checks import (
    AllFindingsCall,
    OwnFindingsCall,
)
from registry.config.values import AgentConfig
from registry.errors import PermissionDenied, Unavailable
from registry.hooks import Finding, KvValidator, LogEngine, PluginContext, SelfCheck, hookimpl
from registry.raft.messages import SnapshotMeta
from registry.raft.shell.snapshots import IncomingSnapshot, SnapshotStore
from registry.server.acl.authorizer import ResolvedToken
from registry.server.cluster import agent_syncs, autopilot
from registry.server.datacenters import DatacenterClients
from registry.state.acl.grants import permissions_of
from registry.testing.command_line import Stub
from registry.testing.consensus import InstantBackend
from registry.testing.in_process import agent_in_process
from registry.testing.memory_engine import MemoryEngine
from registry.values.kv_versions import KvVersions
from support.access.authorities import VERIFY, FileAuthority
from support.access.guarded import ACL, ROOT, Guarded, guarded_agent
from support.access.issuer import Issuer
from support.access.secure_agents import member
from support.fixtures.options import Options
from support.timing.waiting import until

PATH = "operator/findings"
LOST = "5d3f6c2b-7e41-4c1d-9a55-0123456789ab"
BROKEN = Finding(severity="critical", text="It fails.", remedy="Mend it.")


class Plugin:
    def __init__(self) -> None:
        #: It is raised if it is an exception. None never answers.
        self.answer: Any = []
        self.runs = 0

    @hookimpl
    def registry_self_checks(self) -> list[SelfCheck]:
        return [SelfCheck(name="mine", run=self._run)]

    async def _run(self, context: PluginContext) -> Any:
        self.runs += 1
        if isinstance(self.answer, Exception):
            raise self.answer
        return await asyncio.Event().wait() if self.answer is None else self.answer


@pytest.fixture(autouse=True)
def plugin(monkeypatch: pytest.MonkeyPatch) -> Plugin:
    for name, seconds in (("CHECK_S", 20), ("ANSWER_S", 25), ("KEPT_S", 0)):
        monkeypatch.setattr(scheduler, name, seconds)
    monkeypatch.delenv("REGISTRY_DISK_WARNING_PERCENT")
    fill_disk(monkeypatch, 89)
    return Plugin()


@pytest.fixture
def agent_options(plugin: Plugin) -> Options:
    return {"plugins": {"mine": plugin}, "secrets": {}}


def fill_disk(monkeypatch: pytest.MonkeyPatch, percent: int) -> None:
    usage = SimpleNamespace(used=percent << 30, free=100 - percent << 30)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)


async def found(agent: Guarded, token: str = ROOT) -> list[str]:
    return [f"{it['Check']} {it['Severity']}" for it in await agent.ok(f"GET {PATH}", token)]


async def until_metrics(agent: Guarded, present: str, absent: str) -> None:
    async def holds() -> bool:
        text = (await agent.send("GET /metrics")).text
        return present in text and absent not in text

    await until(holds, present)


async def test_registry_self_checks(
    agent: Guarded, plugin: Plugin, capsys: pytest.CaptureFixture[str]
) -> None:
    assert await agent.run_command(ROOT, "status") == 0
    plugin.answer = [BROKEN]
    assert await agent.run_command(ROOT, "status") == 2
    assert "Self-check mine:\n  critical  It fails.\n  Mend it.\n" in capsys.readouterr().out
    await until_metrics(agent, 'consul_findings{check="mine",severity="critical"} 1', "It fails")
    plugin.answer = []
    await until_metrics(agent, "consul_findings{", 'check="mine"')
    plugin.answer = [BROKEN] * 5000
    *listed, last = await agent.ok(f"GET {PATH}")
    assert (len(listed), last["Text"]) == (100, "The check mine has 4900 more findings.")


async def test_a_check_without_a_result_is_not_green(
    agent: Guarded, plugin: Plugin, monkeypatch: pytest.MonkeyPatch
) -> None:
    for plugin.answer in (RuntimeError("on purpose"), ["no finding"]):
        assert await found(agent) == ["mine unknown"]
    assert await agent.run_command(ROOT, "status") == 1
    plugin.answer = None
    monkeypatch.setattr(scheduler, "CHECK_S", 0.01)
    assert "mine unknown" in await found(agent)


async def test_a_hook_that_fails_is_not_green() -> None:
    broken = SimpleNamespace(registry_self_checks=hookimpl(lambda: ["no check"]))
    async with guarded_agent({"broken": broken}) as agent:
        assert await found(agent) == ["broken unknown"]


async def test_weak_tokens_see_no_details_and_cause_no_run(
    agent: Guarded, plugin: Plugin, monkeypatch: pytest.MonkeyPatch
) -> None:
    of_web = Finding(severity="warning", text="", remedy="", service="web", is_public=True)
    of_client = Finding(severity="unknown", text="", remedy="", node="client")
    plugin.answer = [BROKEN, of_web, of_client]
    operator = await agent.token(operator="read")
    team = await agent.token(service="web:read", node=":read")
    assert await found(agent, operator) == ["mine critical", "hidden unknown"]
    monkeypatch.setattr(scheduler, "KEPT_S", 3600)
    assert await found(agent, team) == ["mine warning", "hidden unknown"]
    assert await found(agent, "") == ["hidden unknown"]
    assert await agent.status(f"GET {PATH}", LOST) == 403
    async with agent.rpc() as stranger:
        assert not (await AllFindingsCall().send(stranger)).servers
        for call in (
            AllFindingsCall(is_fresh=True),
            OwnFindingsCall(),
        ):
            with pytest.raises(PermissionDenied):
                await call.send(stranger)
    assert plugin.runs == 1


async def test_a_restore_that_loses_the_dns_token_shows_at_once(agent: Guarded) -> None:
    snapshot = (await agent.send("GET snapshot")).content
    token = await agent.token(service=":read", node=":read")
    await agent.ok("PUT agent/token/dns", body={"Token": token})
    assert await found(agent) == []
    await agent.http.put("/v1/snapshot", content=snapshot, headers={"X-Consul-Token": ROOT})
    assert "dns critical" in await found(agent)
    assert token not in str(await agent.until(PATH, lambda it: it[-1]["Check"] == "tokens"))
    await agent.ok("PUT acl/token", body={"SecretID": token})
    assert await found(agent) == ["tokens warning"]  # it has no policy


async def test_a_client_without_its_token_and_a_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    of_client = {"acl": ACL | {"tokens": {"agent": LOST}}}
    async with (
        member(tmp_path / "a", {"acl": ACL, "server": True, "bootstrap": True}, None) as server,
        member(tmp_path / "b", of_client, server) as client,
    ):
        agent = Guarded(client)
        await agent.until(PATH, lambda it: "The agent token of b does not exist" in str(it))
        token = await agent.issue("", SecretID=LOST)
        assert await found(agent) == []
        await agent.ok("PUT agent/token/dns", body={"Token": LOST})
        await agent.until(PATH, lambda it: "DNS on b finds no service" in str(it))
        await agent.ok("PUT agent/token/dns", body={"Token": ROOT})
        await agent.until(PATH, lambda it: "DNS on b" not in str(it))
        await agent.ok(f"DELETE acl/token/{token.accessor}")
        fill_disk(monkeypatch, 91)
        assert await found(agent) == ["disk warning", "tokens warning"]
        assert await agent.run_command(ROOT, "status") == 3
        for limit, wanted in (("92", []), ("most", ["disk unknown"])):
            monkeypatch.setenv("REGISTRY_DISK_WARNING_PERCENT", limit)
            assert await found(agent) == ["tokens warning", *wanted]


async def test_a_client_with_another_authority_is_not_green(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    files = FileAuthority(tmp_path, days=900).issue(minutes=99 * 24 * 60)
    old = {"ca_file": str(FileAuthority(tmp_path / "old", days=900).file), "verify_outgoing": True}
    async with (
        member(tmp_path / "a", files | {"server": True, "bootstrap": True}, None) as server,
        member(tmp_path / "b", old, server),
    ):
        agent = Guarded(server)
        monkeypatch.setattr(agent_syncs, "UNCONNECTED_S", 3600)
        await agent.until("catalog/nodes", lambda it: len(it) == 2)
        assert await agent.run_command(ROOT, "status") == 0
        assert "Not checked: agent b (" in capsys.readouterr().err
        monkeypatch.setattr(agent_syncs, "UNCONNECTED_S", 0)
        [finding] = await agent.until(PATH, lambda it: len(it) == 1)
        assert (finding["Node"], "ca_file" in finding["Remedy"]) == ("b", True)
        assert await agent.run_command(ROOT, "status") == 3


async def test_a_server_without_a_cluster_is_told_to_look_for_the_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scheduler, "CHECK_S", 0.3)  # the checks that need a leader wait in vain
    async with member(tmp_path, {"server": True, "bootstrap_expect": 3}, None) as alone:
        found = await Guarded(alone).until(PATH, lambda it: "1 of 3 expected" in str(it))
    assert any("Start the other servers" in each["Remedy"] for each in found)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["raft", "shared"])
async def test_a_blank_server_is_said_to_wait_for_the_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, engine: str
) -> None:
    may_write, may_install = threading.Event(), threading.Event()
    write, validate = IncomingSnapshot.write, SnapshotStore.validate

    def slow_write(snapshot: IncomingSnapshot, data: bytes) -> None:
        if snapshot.meta.checksum:  # the sender's own copy has none yet
            may_write.wait()
        write(snapshot, data)

    def slow_validate(store: SnapshotStore, meta: SnapshotMeta) -> None:
        may_install.wait()
        validate(store, meta)

    def texts(findings: list[Any]) -> str:
        return " ".join(each["Text"] for each in findings)

    class Engines:
        shared = MemoryEngine()

        @hookimpl
        def registry_log_engines(self) -> list[LogEngine]:
            return [LogEngine(name="shared", open=lambda _, name: self.shared.open(name))]

    monkeypatch.setattr(IncomingSnapshot, "write", slow_write)
    monkeypatch.setattr(SnapshotStore, "validate", slow_validate)
    monkeypatch.setattr(agent_syncs, "UNCONNECTED_S", 0)
    monkeypatch.setattr(scheduler, "CHECK_S", 0.3)  # other checks of the blank server wait in vain
    monkeypatch.setattr(autopilot, "ACT_INTERVAL_S", 0.1)
    keys: dict[str, Any] = {"server": True, "log_engine": engine}
    if engine == "raft":
        keys |= {"raft_snapshot_threshold": 1, "raft_snapshot_interval": "100ms"}
        keys |= {"raft_trailing_logs": 1}
    caplog.set_level("INFO", "registry.raft")
    async with AsyncExitStack() as stack:
        leader = member(tmp_path / "a", keys | {"bootstrap": True}, None, {"engines": Engines()})
        agent = Guarded(first := await stack.enter_async_context(leader))
        await agent.until("catalog/nodes", bool)
        await until(lambda: engine != "raft" or "compacted the log" in caplog.text)
        await stack.enter_async_context(member(tmp_path / "b", keys, first, {"engines": Engines()}))
        stack.callback(may_write.set)
        stack.callback(may_install.set)

        findings = await agent.until(PATH, lambda it: "and has 0% of" in texts(it))
        assert not any("Start the other servers" in each["Remedy"] for each in findings)
        seen = texts(findings)
        assert "b waits for a copy of the state." in seen
        assert "cannot reach the leader" not in seen
        await until(lambda: "no vote, because it waits for a copy of the state" in caplog.text)
        may_write.set()
        await agent.until(PATH, lambda it: "is installing it" in texts(it))
        may_install.set()
        await agent.until(PATH, lambda it: "the state" not in texts(it))
    assert "empty its data directory" not in caplog.text


async def test_a_client_that_cannot_write_its_enforced_audit_log_is_named(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (folder := tmp_path / "audit").mkdir()
    sink = {"path": str(folder / "log"), "delivery_guarantee": "enforced"}
    async with (
        member(tmp_path / "a", {"server": True, "bootstrap": True}, None) as server,
        member(tmp_path / "b", {"audit": {"enabled": True, "sink": {"s": sink}}}, server) as client,
    ):
        agent = Guarded(server)
        await Guarded(client).until("catalog/nodes", lambda it: len(it) == 2)
        assert await agent.run_command(ROOT, "status") == 0
        folder.rename(tmp_path / "away")
        folder.touch()
        assert await Guarded(client).run_command(ROOT, "status") == 1
        assert "The audit log cannot be written" in capsys.readouterr().err
        await agent.until(PATH, lambda it: "b refuses requests: it cannot write its" in str(it))
        assert await agent.run_command(ROOT, "status") == 3
        folder.unlink()
        folder.mkdir()
        await agent.until(PATH, lambda it: it == [])  # without a request to the client


async def test_another_datacenter_judges_the_rights_of_a_global_dns_token() -> None:
    async with guarded_agent() as primary:
        of_nodes = {
            "blind": {"dns": await primary.token(operator="read")},
            "fine": {"dns": await primary.token(service=":read", node=":read")},
        }
        caller = Caller.of(primary.agent.node._facade, "")
        server = Mock(machine=InstantBackend().machine, read=caller.read)
        server.reads.read_barrier = lambda _: asyncio.sleep(0)
        server.syncs.tokens_by_node = lambda: of_nodes
        server.authorizer.compile = lambda it: ResolvedToken(permissions_of(it, "deny", "dc2"))
        [finding] = await tokens.TokenCheck(server).run(Mock(datacenter="dc2"))
        assert "DNS on blind finds no service" in finding.text


@pytest.mark.parametrize("kind", ["jwt", "oidc"])
async def test_an_auth_method_without_keys(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr("registry.features.jwt.key_sets.FETCH_PAUSE_S", 0)
    monkeypatch.setattr("registry.features.acl.self_check.PROBE_S", 20)
    with Stub() as issuer:
        url = f"http://{issuer.address}"
        config: dict[str, Any] = {"OIDCDiscoveryURL": url, "BoundAudiences": ["a"]}
        if kind == "oidc":
            config |= {"OIDCClientID": "a", "OIDCClientSecret": "b", "AllowedRedirectURIs": [url]}
        await agent.ok("PUT acl/auth-method", body={"Name": "sso", "Type": kind, "Config": config})
        assert await found(agent) == ["logins warning"]
        document = {"issuer": url, "jwks_uri": f"{url}/keys"}
        issuer.answer("GET /.well-known/openid-configuration", document)
        issuer.answer("GET /keys", {"keys": [Issuer().jwk]})
        assert await found(agent) == []
        issuer.requests.clear()
        monkeypatch.setattr("registry.features.jwt.key_sets.TTL_S", 0)
        assert (await found(agent), issuer.requests) == ([], [])
        monkeypatch.setattr(agent.agent.node._facade.plugins, "login_types", list)
        assert f"lacks the login type {kind}" in str(await agent.ok(f"GET {PATH}"))


async def test_a_large_fleet_costs_another_datacenter_few_questions() -> None:
    backend = InstantBackend()
    server = Mock(machine=backend.machine, read=Mock(wraps=backend.read))
    server.reads.read_barrier = lambda _: asyncio.sleep(0)
    server.syncs.tokens_by_node = lambda: {f"n{it}": {"agent": f"t{it}"} for it in range(5000)}
    first, *missing = await tokens.TokenCheck(server).run(Mock(datacenter="dc2"))
    assert (first.severity, len(missing), server.read.call_count) == ("unknown", 32, 32)


async def test_the_worst_services_have_gauges_for_tokens_that_may_read_them(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state_counts, "SERVICES_MAX", 1)
    await agent.register("n", "shop", Check={"Name": "of the node", "Status": "critical"})
    await until_metrics(agent, 'service="shop",state="critical"} 1', 'service="consul"')
    token = await agent.token(agent=":read")
    for path in ("agent/metrics", "/metrics"):
        text = (await agent.send(f"GET {path}", token)).text
        assert "shop" not in text
    assert 'consul_catalog_services_down{datacenter="dc1"} 1' in text
    await agent.register("n", "shop", Check={"CheckID": "_node_maintenance", "Name": "planned"})
    await until_metrics(agent, 'services_down{datacenter="dc1"} 0', 'state="critical"} 1')
    await agent.ok("PUT catalog/deregister", body={"Node": "n"})
    await until_metrics(agent, 'service="consul",state="passing"} 1', "shop")


@pytest.mark.slow
async def test_servers_that_differ_fail_and_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scheduler, "CHECK_S", 2)
    key = base64.b64encode(bytes(32)).decode()
    files = FileAuthority(tmp_path, days=900).issue(minutes=99 * 24 * 60)
    second = FileAuthority(tmp_path / "second", days=900).issue()
    both = tmp_path / "both.pem"
    both.write_text("".join(Path(it["ca_file"]).read_text() for it in (files, second)))  # noqa: ASYNC240
    keys = {**files, **VERIFY, "acl": ACL, "encrypt": key, "server": True, "bootstrap_expect": 3}
    keys["performance"] = {"rpc_hold_timeout": "1s", "raft_multiplier": 1}
    odd = {"acl": ACL | {"default_policy": "allow"}, "ca_file": str(both)}
    async with member(tmp_path / "a", keys, None) as first, AsyncExitStack() as stack:
        a = Guarded(first)
        b = Guarded(await stack.enter_async_context(member(tmp_path / "b", keys, first)))
        c = Guarded(await stack.enter_async_context(member(tmp_path / "c", keys | odd, first)))
        policy, authorities, note = await b.until(
            PATH, lambda it: len(it) == 3 and "differ" in str(it[1])
        )
        assert note["Text"] == "c accepts 2 certificate authorities."
        assert policy["Text"].endswith("acl.default_policy: deny on a, b; allow on c.")
        assert "their authorities" in authorities["Text"]

        await a.until("operator/ok-to-stop?node=a")
        for each in (b, c):
            await each.ok("PUT agent/token/dns", body={"Token": LOST})
        await a.until("operator/ok-to-stop?node=b")
        refusal = await a.send("GET operator/ok-to-stop?node=a")
        assert (refusal.status_code, "only voter that passes" in refusal.text) == (409, True)

        await stack.aclose()
        text = str(await a.until(PATH, lambda it: "No leader has answered" in str(it)))
        assert "The server b is not checked" in text


async def test_servers_must_have_the_same_validators(tmp_path: Path) -> None:
    class Ports:
        @hookimpl
        def registry_kv_validators(self) -> list[KvValidator]:
            return [KvValidator(name="ports", prefix="ports/", validate=lambda writes: None)]

    first = {"server": True, "bootstrap": True, "autopilot": {"server_stabilization_time": "1h"}}
    async with (
        member(tmp_path / "a", first, None, {"ports": Ports()}) as a,
        member(tmp_path / "b", {"server": True}, a, {"ports": Ports()}),
    ):
        agent = Guarded(a)
        servers = "operator/raft/configuration"
        await agent.until(servers, lambda it: len(it["Servers"]) == 2)
        await agent.until(PATH, lambda it: it == [])
        async with member(tmp_path / "c", {"server": True}, a):
            (finding,) = await agent.until(PATH, lambda it: "differ" in str(it))
    assert finding["Text"] == (
        'The servers differ in their validators: ports (prefix "ports/") on a, b; none on c.'
    )
    assert "plugins.require" in finding["Remedy"]


def test_keys_are_compared_without_being_shown() -> None:
    def using(*keys: bytes) -> dict[str, str]:
        return shared_settings(
            AgentConfig(), Mock(lan_keys=lambda: keys, rules=Mock(dialling=None))
        )

    old = b"old key"
    new = b"new key"
    (primary,) = differences({"a": using(old, new), "b": using(new, old), "silent": {}})
    (ring,) = differences({"a": using(old, new), "b": using(old)})
    digests = r"digest \w{8} on a; digest \w{8} on b\."
    assert re.fullmatch(f"The servers differ in the primary gossip key: {digests}", primary.text)
    assert re.fullmatch(f"The servers differ in their gossip keys: {digests}", ring.text)


def test_the_settings_of_versions_are_compared_in_any_order() -> None:
    def keeping(*prefixes: str) -> dict[str, str]:
        config = AgentConfig(kv_versions=KvVersions(prefixes))
        return shared_settings(config, Mock(lan_keys=tuple, rules=Mock(dialling=None)))

    assert not list(differences({"a": keeping("x/", "y/"), "b": keeping("y/", "x/")}))
    (found,) = differences({"a": keeping("x/", "y/"), "b": keeping("x/")})
    assert re.search(r'in kv_versions: prefixes="x/","y/" on a; prefixes="x/" on b', found.text)


async def test_a_server_that_could_not_start_again_must_not_stop(tmp_path: Path) -> None:
    files = FileAuthority(tmp_path, days=900).issue(minutes=99 * 24 * 60)
    (pages := tmp_path / "pages").mkdir()
    first = {"server": True, "bootstrap": True, "autopilot": {"server_stabilization_time": "1h"}}
    second = {"server": True, "ui_config": {"dir": str(pages)}}
    async with (
        member(tmp_path / "a", first | files, None) as voter,
        member(tmp_path / "b", second | files, voter) as learner,
    ):
        agent = Guarded(voter)
        question = f"operator/ok-to-stop?node={learner.node.node_id}"
        await agent.until("status/leader", bool)
        await agent.until("operator/raft/configuration", lambda it: len(it["Servers"]) == 2)
        for path, key in ((Path(files["key_file"]), "key_file"), (pages, "ui_config.dir")):
            await agent.until(question)
            away = path.rename(tmp_path / "away")
            assert "restart warning" in await found(agent)
            verdict = (await agent.send(f"GET {question}")).json()
            [reason] = (each for each in verdict["Reasons"] if "would fail to restart" in each)
            assert (verdict["OK"], reason[:2], key in reason) == (False, "b ", True)
            away.rename(path)


async def test_a_certificate_that_peers_would_reject(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = FileAuthority(tmp_path, days=900)
    minutes = 99 * 24 * 60
    used = authority.issue(minutes=minutes)
    good = authority.issue(minutes=minutes)
    bad = {"is not for server.dc1": authority.issue("other", minutes)}
    bad["issuer"] = FileAuthority(tmp_path / "foreign").issue(minutes=minutes)
    monkeypatch.setattr("registry.runtime.certificates.CLOCK_SKEW", timedelta(hours=-2))
    bad["not yet valid"] = authority.issue(minutes=minutes)

    def install(files: dict[str, str]) -> None:
        for key in ("cert_file", "key_file"):
            shutil.copy(files[key], used[key])

    keys = {"server": True, "bootstrap": True, **used, **VERIFY}
    async with member(tmp_path / "a", keys, None) as running:
        agent = Guarded(running)
        await agent.until("status/leader", bool)
        for reason, files in bad.items():
            install(files)
            for severity in ("warning", "critical"):  # before and after the reload
                assert await found(agent) == [f"tls {severity}"]
                verdict = (await agent.send("GET operator/ok-to-stop?node=a")).json()
                assert reason in verdict["Reasons"][0]
                await agent.ok("PUT agent/reload")
            install(good)
            await agent.ok("PUT agent/reload")
            assert await found(agent) == []


@pytest.mark.slow
async def test_datacenters_that_cannot_replicate_or_call(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(core, "DATACENTER_S", 15)
    [member_of_wan] = await agent.ok("GET agent/members?wan=1")
    join = [f"{member_of_wan['Addr']}:{member_of_wan['Port']}"]
    keys: dict[str, Any] = {"datacenter": "dc2", "primary_datacenter": "dc1"}
    async with guarded_agent(retry_join_wan=join, **keys) as second:
        await second.until(PATH, lambda it: [each["Check"] for each in it] == ["acl-replication"])
        await second.ok("PUT agent/token/replication", body={"Token": ROOT})
        await second.until(PATH, lambda it: it == [])
        assert await found(agent) == []
        monkeypatch.setattr(DatacenterClients, "relay", Mock(side_effect=Unavailable("TLS failed")))
        [finding] = await agent.ok(f"GET {PATH}")
        assert finding["Text"].endswith("cannot use the datacenter dc2: TLS failed.")


async def test_a_dev_agent_warns_of_files_that_it_could_not_reload() -> None:
    async with agent_in_process(arguments=["-dev"]) as agent:
        for key, warns in ("prot", True), ("port", False):
            agent.write_config("cache.json", {"service": {"name": "cache", key: 1}})
            await agent.http.put("/v1/agent/reload")
            text = (await agent.http.get(f"/v1/{PATH}")).text
            assert ("fail to restart" in text) == warns
            assert bool(re.search(r"service\.prot in \S*cache\.json:\d", text)) == warns
