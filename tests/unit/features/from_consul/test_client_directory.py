"""An agent starts in the data directory of a Consul client.

`testdata/consul-1.7.3.json` has the files that this version left after a SIGKILL.
"""

import json
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from registry import builtins
from registry.agent.build import Resources
from registry.agent.local.state import LocalState
from registry.agent.process.startup import read_startup
from registry.app.validation import validate_paths
from registry.errors import ConfigError, StorageError
from registry.features.from_consul.client import directory
from registry.features.from_consul.client.process import validate_consul_stopped
from registry.membership.shell.files import load_keyring, write_keyring
from registry.state.base import ReadOptions
from registry.state.catalog.health import NodeChecks
from registry.testing.consensus import InstantBackend
from registry.testing.in_process import agent_in_process
from registry.values.catalog import Check, Service, ServiceAddress, Weights
from support.agents.local_agent import KINDS, NODE, SECOND, make_sync, running, service, state_of
from support.timing.manual_clock import ManualClock
from support.timing.waiting import until

RECORDED = json.loads((Path(__file__).parent / "testdata" / "consul-1.7.3.json").read_text())
SERVICES = {"plain", "web1", "web1-sidecar-proxy"}
KEYRING = "serf/local.keyring"
MEMBERS = "serf/local.snapshot"
KEY = "AAAAAAAAAAAAAAAAAAAAAA=="
ACLS = {"enabled": True, "default_policy": "deny", "enable_token_persistence": True}


class Client:
    """Consul's directory and configuration, and our agent without its network."""

    resources: Resources

    def __init__(self, root: Path) -> None:
        self.path = root / "data"
        self._config_file = root / "config.json"
        self.config: dict[str, Any] = {"enable_script_checks": True}
        self.clock = ManualClock()
        for name, content in RECORDED.items():
            self.write(name, content)

    def write(self, name: str, content: object) -> None:
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(content if isinstance(content, str) else json.dumps(content))

    def consul_files(self) -> dict[Path, tuple[int, bytes]]:
        paths = (self.path, *self.path.rglob("*"))
        return {
            path: (path.stat().st_mode, path.read_bytes() if path.is_file() else b"")
            for path in paths
            if not path.is_relative_to(self.path / "registry")
        }

    def write_config(self) -> Path:
        keys = {"node_name": "n1", "bind_addr": "127.0.0.1", "data_dir": str(self.path)}
        self._config_file.write_text(json.dumps(keys | self.config))
        return self._config_file

    @asynccontextmanager
    async def agent(self) -> AsyncIterator[LocalState]:
        startup = read_startup([f"-config-file={self.write_config()}"], builtins.load())
        self.resources = Resources(startup)
        loaded = startup.loaded
        local = LocalState(loaded.config, KINDS.get, None, self.resources.data_dir, self.clock)
        await local.start(loaded.services, loaded.checks)
        async with running(local):
            yield local
        startup.plugins.close()

    async def services(self) -> set[str]:
        async with self.agent() as local:
            return set(local.services)


@pytest.fixture
def client(tmp_path: Path) -> Client:
    return Client(tmp_path)


async def test_services_checks_and_maintenance_are_taken(client: Client) -> None:
    async with client.agent() as local:
        assert set(local.services) == SERVICES
        web = local.services["web1"].definition
        assert (web.name, web.token, web.meta) == ("web", "tok-1", {"my_Key": "v"})
        assert (web.weights, web.enable_tag_override, web.proxy) == (Weights(5, 2), True, None)
        assert web.tagged_addresses["wan"] == ServiceAddress("1.2.3.4", 81)
        proxy = local.services["web1-sidecar-proxy"].definition.proxy
        assert proxy is not None
        assert (proxy["DestinationServiceID"], proxy["Config"]) == ("web1", {"a_b": 1})
        assert {key: check.type_name for key, check in local.checks.items()} == {
            "service:web1:1": "ttl",
            "service:web1:2": "http",
            "service:web1-sidecar-proxy:1": "tcp",
            "service:web1-sidecar-proxy:2": "alias",
            "grpc": "grpc",
            "script": "script",
            "docker": "docker",
            "_node_maintenance": "maintenance",
            "_service_maintenance:plain": "maintenance",
        }
        http = local.checks["service:web1:2"].definition
        assert (http.header, http.timeout_ns, http.token) == ({"X-a": ["b"]}, 2 * SECOND, "tok-1")
        assert local.checks["_node_maintenance"].definition.notes == "r"
    assert client.resources.node_id == RECORDED["node-id"]
    assert (client.path / "registry" / MEMBERS).read_text() == RECORDED[MEMBERS]


async def test_the_files_of_other_versions_are_read(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    old = {"ProxyDestination": "", "Proxy": {"DestinationServiceName": ""}, "Weights": None}
    connect = {"Native": True, "Proxy": None, "SidecarService": None}
    client.write("services/a", {"Service": {"ID": "a", "Service": "a", "Connect": connect, **old}})
    proxy = {"Mode": "", "Expose": {}, "AccessLogs": {}, "MutualTLSMode": "strict"}
    new = {"SocketPath": "/s", "PeerName": "", "Locality": None, "Namespace": "default"}
    client.write("services/b", {"Service": {"ID": "b", "Service": "b", "Proxy": proxy, **new}})
    kind = {"H2PING": "h:1", "H2PingUseTLS": False, "UDP": "", "OSService": "", "Interval": SECOND}
    check = {"CheckID": "h2", "Name": "h2", "Interval": "1s", "ExposedPort": 0}
    client.write("checks/c", {"Check": check, "ChkType": kind, "Source": "remote"})
    async with client.agent() as local:
        assert local.services["a"].definition.connect == {"Native": True}
        assert local.services["b"].definition.socket_path == "/s"
        h2 = local.checks["h2"]
        assert (h2.type_name, h2.definition.h2ping_use_tls) == ("h2ping", False)
    (warning,) = (each for each in caplog.messages if "no effect" in each)
    assert warning.startswith(f"{client.path}/services/b: ")
    assert warning.endswith(": MutualTLSMode")


@pytest.mark.parametrize(("left_s", "status"), [(100, "warning"), (-100, "critical")])
@pytest.mark.parametrize("check_id", ["service:web1:1", "filed"])
async def test_a_ttl_goes_on(client: Client, check_id: str, left_s: int, status: str) -> None:
    client.config["check"] = {"name": "filed", "ttl": "1h", "service_id": "plain"}
    expires = int(client.clock.wall()) + left_s
    report = {"CheckID": check_id, "Status": "warning", "Output": "so so", "Expires": expires}
    client.write("checks/state/latest", report)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time", client.clock.wall)
        async with client.agent() as local:
            check = local.checks[check_id]
            assert (check.status, check.output.endswith("so so")) == (status, True)
            ran_at = client.clock.monotonic() + left_s - 3600
            assert check.progress.ran_at == pytest.approx(ran_at, abs=1)


def write_check(client: Client, **kind: object) -> None:
    check = {"CheckID": "x", "Name": "x", "ServiceID": "web1", "Status": "passing"}
    times = {"Interval": 3600 * SECOND, "DeregisterCriticalServiceAfter": 60 * SECOND}
    client.write("checks/x", {"Check": check, "ChkType": kind | times})


@pytest.mark.parametrize(
    ("kind", "reason"),
    [({"ScriptArgs": ["true"]}, "'enable_script_checks'"), ({"Future": "x"}, "cannot run")],
)
async def test_a_check_that_cannot_run_is_critical(
    client: Client, kind: dict[str, Any], reason: str
) -> None:
    client.config = {"enable_local_script_checks": True}
    write_check(client, **kind)
    catalog = Catalog()
    passing = Check(check_id="x", name="x", status="passing", service_id="web1")
    await catalog.write(replace(NODE, service=Service(id="web1", name="web"), checks=(passing,)))
    for _ in range(2):
        async with client.agent() as local:
            await make_sync(local, catalog).sync_full()
            assert (await catalog.statuses())["x"] == "critical"
            assert reason in local.checks["x"].output
            assert not local.checks["x"].definition.deregister_critical_service_after_ns


async def test_a_script_runs_when_it_is_allowed_and_is_critical_when_no_longer(
    client: Client,
) -> None:
    for path in (client.path / "checks").glob("?" * 32):
        path.unlink()
    write_check(client, ScriptArgs=["true"])
    client.config = {}
    await client.services()
    client.config = {"enable_script_checks": True}
    async with client.agent() as local:
        assert local.checks["x"].definition.args == ("true",)
        await client.clock.advance(3)
        await until(lambda: local.checks["x"].status == "passing")
    client.config = {}
    async with client.agent() as local:
        assert (local.checks["x"].status, local.has_lost_states) == ("critical", True)


DISABLED = {"plugins": {"disable": ["from_consul"]}}
REFUSAL = 'has data of a Consul client that was not imported, and the feature "from_consul" is off'


async def test_without_the_feature_the_directory_is_refused_and_not_changed(client: Client) -> None:
    client.config |= DISABLED | {"check": {"name": "c", "ttl": "1h", "service_id": "web1"}}
    before = client.consul_files()
    with pytest.raises(ConfigError, match=REFUSAL):
        await client.services()
    (error,) = validate_paths([client.write_config()]).errors.found
    assert REFUSAL in str(error)
    assert client.consul_files() == before
    assert not (client.path / "registry").exists()


async def test_an_agent_of_a_test_refuses_the_directory_too(client: Client) -> None:
    with pytest.raises(ConfigError, match=REFUSAL):
        async with agent_in_process(config=DISABLED, arguments=(), data_dir=client.path):
            pass


async def test_an_imported_directory_needs_no_feature_until_consul_has_run_again(
    client: Client,
) -> None:
    assert await client.services() == SERVICES
    client.config |= DISABLED
    assert await client.services() == SERVICES
    client.write(MEMBERS, RECORDED[MEMBERS] + "clock: 9\n")
    with pytest.raises(ConfigError, match=REFUSAL):
        await client.services()


async def test_our_registrations_can_be_restored_after_a_stray_start_of_consul(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    client.write("services/new", {"Service": {"ID": "new", "Service": "new"}})
    await client.services()
    (client.path / "services/new").unlink()  # now only we have it
    client.write(MEMBERS, RECORDED[MEMBERS] + "clock: 9\n")
    assert await client.services() == SERVICES
    (kept,) = client.path.glob("registry/replaced-*")
    assert str(kept) in caplog.text
    for each in kept.iterdir():
        each.replace(kept.parent / each.name)
    assert await client.services() == SERVICES | {"new"}


async def test_without_the_feature_an_unfinished_import_is_refused(client: Client) -> None:
    await client.services()
    for path in (client.path / "registry").glob("taken-over*"):
        path.unlink()
    client.config |= DISABLED
    with pytest.raises(ConfigError, match=REFUSAL):
        await client.services()


def test_validate_previews_the_import(client: Client) -> None:
    before = client.consul_files()
    findings, errors = validate_paths([client.write_config()])
    assert not errors.found
    assert "takeover from Consul (services: 3, checks: 9)" in [each.subject for each in findings]
    assert client.consul_files() == before
    assert not (client.path / "registry").exists()

    client.config = {"check": {"id": "docker", "name": "the file wins", "ttl": "1h"}}
    client.write("services/y", "{")
    write_check(client, Future="x")
    service, unknown, script = map(str, validate_paths([client.write_config()]).errors.found)
    assert f"{client.path}/services/y: skipped" in service
    assert "check x: " in unknown
    assert "check script: " in script
    assert "'enable_script_checks'" in script


async def test_validate_is_silent_after_the_takeover(client: Client) -> None:
    await client.services()
    findings, _ = validate_paths([client.write_config()])
    assert not any("Consul" in each.subject for each in findings)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("services/x", '{"Token":"","Serv'),
        ("services/x", {"Service": {"Service": "x", "Port": "80"}}),
        ("services/x", {"Service": {"Service": "x", "Namespace": "team"}}),
        ("checks/x", {"Check": {"Name": "x"}, "ChkType": None}),
        ("checks/state/x", ""),
        ("proxies/x", {"Proxy": {}}),
        ("node-id", "x"),
        ("acl-tokens.json", "["),
        (KEYRING, '["x"]'),
    ],
    ids=str,
)
async def test_an_unusable_file_is_named(
    client: Client, name: str, content: object, caplog: pytest.LogCaptureFixture
) -> None:
    client.config |= {"encrypt": KEY, "acl": ACLS}
    client.write(name, content)
    assert await client.services() == SERVICES
    assert f"{client.path / name}: skipped" in caplog.text


async def test_gossip_does_not_lose_its_only_key(client: Client) -> None:
    client.write(KEYRING, "[")
    with pytest.raises(ConfigError, match=str(client.path / KEYRING)):
        await client.services()


async def test_consuls_files_stay_and_are_taken_once(client: Client) -> None:
    client.config["acl"] = ACLS
    client.write("acl-tokens.json", {"agent": "old", "agent_master": "recovery"})
    before = client.consul_files()
    async with client.agent() as local:
        assert client.resources.tokens.agent_recovery == "recovery"
        await client.resources.tokens.set("agent", "new")
        await local.remove_service("plain")
    assert await client.services() == SERVICES - {"plain"}
    assert client.resources.tokens.agent == "new"
    assert client.consul_files() == before
    for path in sorted(before.keys() - {client.path}, reverse=True):
        path.unlink() if path.is_file() else path.rmdir()
    assert await client.services() == SERVICES - {"plain"}


async def test_a_repaired_file_is_added(client: Client) -> None:
    client.write("services/x", "{")
    async with client.agent() as local:
        await local.remove_service("plain")
    client.write("services/x", {"Service": {"Service": "x"}})
    assert await client.services() == SERVICES - {"plain"} | {"x"}


async def test_after_another_run_of_consul_its_registrations_count(client: Client) -> None:
    ring = client.path / "registry" / KEYRING
    async with client.agent() as local:
        await local.remove_service("plain")
        await local.add_service(service("ours"))
        write_keyring(ring, [bytes(16)])
    client.write(MEMBERS, RECORDED[MEMBERS] * 2)
    assert await client.services() == SERVICES
    assert load_keyring(ring) == (bytes(16),)  # Consul has not changed its own


async def test_an_interrupted_takeover_is_repeated(client: Client) -> None:
    def fail(*_: object) -> None:
        raise OSError(28, "No space left on device")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(directory, "store_states", fail)
        with pytest.raises(StorageError, match="No space left"):
            await client.services()
    async with client.agent() as local:
        assert (set(local.services), local.runs.needs_catalog_states) == (SERVICES, True)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_running_consul_is_refused(client: Client) -> None:
    command = ["sh", "-c", "echo; read line", "agent"]
    pipe = subprocess.PIPE
    with (
        (client.path / MEMBERS).open("a") as file,
        subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=file) as process,
    ):
        assert process.stdout is not None
        process.stdout.readline()
        with pytest.raises(StorageError, match=f"Consul still uses .* -KILL {process.pid}`"):
            validate_consul_stopped(str(client.path))
    validate_consul_stopped(str(client.path))


# The first sync


class Catalog(InstantBackend):
    async def statuses(self) -> dict[str, str]:
        found = await self.read(NodeChecks(node="n1"), ReadOptions())
        return {each.check_id: each.status for each in found.value}


@pytest.fixture
def with_probe(client: Client) -> Client:
    check = {"id": "probe", "tcp": "127.0.0.1:1", "interval": "1h"}
    client.config["service"] = {"name": "filed", "check": check}
    return client


@pytest.mark.parametrize("how", ["sync_full", "sync_changes"])
async def test_checks_start_with_their_state_in_the_catalog(with_probe: Client, how: str) -> None:
    catalog = Catalog()
    before = {"probe": "passing", "script": "warning", "docker": "critical"}
    checks = tuple(Check(check_id=key, name=key, status=each) for key, each in before.items())
    await catalog.write(replace(NODE, service=Service(id="filed", name="filed"), checks=checks))
    await with_probe.services()  # a run that reaches no server
    async with with_probe.agent() as local:
        assert not local.has_lost_states  # a server would hold the read of these states
        await getattr(make_sync(local, catalog), how)()
        assert (await catalog.statuses()).items() > (before | {"grpc": "critical"}).items()
    async with with_probe.agent() as local:
        assert (state_of(local, "probe")[0], local.runs.needs_catalog_states) == ("passing", False)


async def test_a_check_that_may_be_hidden_is_written_after_its_first_run(client: Client) -> None:
    for path in (client.path / "checks").glob("?" * 32):
        path.unlink()
    check = {"id": "probe", "args": ["true"], "interval": "1h"}
    client.config |= {"acl": ACLS, "service": {"name": "filed", "check": check}}
    catalog = Catalog()
    async with client.agent() as local:
        sync = make_sync(local, catalog)
        await sync.sync_full()
        assert await catalog.statuses() == {}
        await client.clock.advance(3)
        await until(lambda: not local.checks["probe"].awaits_state)
        await sync.sync_changes()
        assert await catalog.statuses() == {"probe": "passing"}
