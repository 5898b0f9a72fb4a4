"""An agent writes Consul's files. `tests/from_consul` starts a real Consul on them."""

import asyncio
import io
import json
import os
import sys
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from registry_consul_move.to_consul.client_back import PATH

from registry.agent.local.definition_records import complete_service
from registry.agent.records import FROM_API, LocalService
from registry.config.data_dir import CANARY_FILE, MOVED, has_consul_run, own_directory
from registry.config.flags import AGENT_FLAGS
from registry.features.from_consul.client.formats import read_service_file
from registry.features.from_consul.hand_back import directory, formats, keeper, raft
from registry.testing.in_process import InProcessAgent, agent_in_process
from registry.values.catalog import Locality, ServicePort, Weights
from registry.values.definitions import ServiceDefinition
from support.timing.waiting import until

REGISTER = "/v1/agent/service/register"
FREEZE = "/v1/operator/freeze?stage="


@pytest.fixture(autouse=True)
def _quick_refresh(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keeper, "REFRESH_S", 0.01)


@pytest.fixture(params=["never Consul's", "taken over"])
def data_dir(tmp_path: Path, request: pytest.FixtureRequest) -> Path:
    if request.param == "taken over":
        (tmp_path / "services").mkdir()
    return tmp_path


@pytest.fixture
def install(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Callable[[str], None]:
    """Installs a Consul of some version that has all flags, and finds each configuration valid."""
    program = tmp_path_factory.mktemp("bin") / "consul"
    monkeypatch.setenv("REGISTRY_CONSUL_PROGRAM", str(program))

    def write(version: str) -> None:
        flags = "".join(f"  -{each.flag.name}\n" for each in AGENT_FLAGS)
        program.write_text(f"#!/bin/sh\necho 'Consul v{version}\n{flags}'")
        program.chmod(0o700)

    write("1.8.4")
    return write


async def findings_of(agent: InProcessAgent) -> dict[str, str]:
    """Return the names in each finding, by its level and topic."""
    found = (await agent.http.get(PATH + "?check")).json()["Findings"]
    return {f"{it['Level']} {it['Topic']}": it["Text"].partition(": ")[2] for it in found}


def client(data_dir: Path, **keys: Any) -> AbstractAsyncContextManager[InProcessAgent]:
    keys["performance"] = {"rpc_hold_timeout": "1ms"}
    return agent_in_process(arguments=(), data_dir=data_dir, config=keys)


def server(data_dir: Path) -> AbstractAsyncContextManager[InProcessAgent]:
    return agent_in_process(arguments=("-server", "-bootstrap"), data_dir=data_dir)


async def try_register(agent: InProcessAgent, name: str, **check: Any) -> bool:
    body = {"Name": name, "Checks": [check] if check else []}
    return (await agent.http.put(REGISTER, json=body)).is_success


def paths(folder: Path, pattern: str) -> list[Path]:
    return list(folder.glob(pattern))


def contents(folder: Path) -> list[Any]:
    return [json.loads(path.read_bytes()) for path in folder.iterdir() if path.is_file()]


def services_in(data_dir: Path) -> set[str]:
    return {each["Service"]["ID"] for each in contents(data_dir / "services")}


async def test_the_files_have_exactly_the_acknowledged_services(tmp_path: Path) -> None:
    acknowledged: set[str] = set()

    async def keep_registering(prefix: str) -> None:
        for number in range(1000):
            if not await try_register(agent, name := f"{prefix}{number}"):
                return
            acknowledged.add(name)

    async with client(tmp_path) as agent:
        await try_register(agent, "first")
        await asyncio.gather(*map(keep_registering, "abcd"), agent.http.put(PATH))
        assert not (await agent.http.put("/v1/agent/service/deregister/first")).is_success
    assert services_in(tmp_path) == {"first", *acknowledged}
    assert not any(path.stat().st_mode & 0o077 for path in paths(tmp_path, "services/*"))


async def test_consul_cannot_read_half_of_the_files(
    data_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError(5, "ended")

    def is_readable() -> bool:
        return all(map(Path.exists, (data_dir / "services").iterdir()))

    async with client(data_dir) as agent:
        with monkeypatch.context() as broken:
            broken.setattr("registry.features.from_consul.hand_back.directory.shared_files", fail)
            assert not (await agent.http.put(PATH)).is_success
            assert not is_readable()
        assert (await agent.http.put(PATH)).is_success
        assert is_readable()


async def test_a_restart_an_undo_and_a_run_of_consul(data_dir: Path) -> None:
    async with client(data_dir) as agent:
        node_id = agent.node.node_id
        await try_register(agent, "web", TTL="1h")
        await try_register(agent, "udp", UDP="127.0.0.1:1", Interval="1h")
        assert (await agent.http.put(PATH)).json()["Written"]
    async with client(data_dir) as agent:
        assert not await try_register(agent, "refused")
        await agent.http.put("/v1/agent/check/warn/service:web")
        await until(lambda: contents(data_dir / "checks/state")[0]["Status"] == "warning")
        await agent.http.delete(PATH)
        assert await try_register(agent, "new")
    async with client(data_dir) as agent:
        assert (await agent.http.get("/v1/agent/checks")).json()["service:udp"]["Type"] == "udp"
        await agent.http.put("/v1/agent/service/deregister/udp")
        await agent.http.put(PATH)
        await agent.http.put("/v1/agent/check/pass/service:web")
    assert services_in(data_dir) == {"web", "new"}

    (data_dir / CANARY_FILE).unlink()
    next(path for path in paths(data_dir, "services/*") if b'"new"' in path.read_bytes()).unlink()
    async with client(data_dir) as agent:
        assert agent.node.node_id == node_id
        assert await try_register(agent, "last")
        assert set((await agent.http.get("/v1/agent/services")).json()) == {"web", "last"}
        assert (await agent.http.get("/v1/agent/health/service/id/web")).status_code == 200
    left = {path.name for path in paths(data_dir, "*") if not path.name.startswith("replaced-")}
    assert left == {"registry", "node-id", "serf", "services", "checks"}


async def test_losses_are_named_and_leave_no_service_unchecked(
    tmp_path: Path, install: Callable[[str], None]
) -> None:
    async with client(tmp_path) as agent:
        await try_register(agent, "udp", UDP="127.0.0.1:1", Interval="1h", SuccessBeforePassing=9)
        lasting = {"Interval": "1h", "Status": "passing", "FailuresBeforeCritical": 9}
        await try_register(agent, "web", HTTP="http://127.0.0.1:1", ExpectText="ok", **lasting)
        assert await findings_of(agent) == {
            "warning check-types": "check service:udp (udp).",
            "warning definition-fields": "ExpectText of service:web.",
            "note check-states": "service:web.",
        }
        install("1.21.0")
        assert "warning check-types" not in await findings_of(agent)
        assert not (tmp_path / "checks").exists()
        await agent.http.put(PATH)
    checks = {each["Check"]["CheckID"]: each for each in contents(tmp_path / "checks")}
    assert checks["service:udp"]["ChkType"] is None


@pytest.mark.usefixtures("install")
async def test_consul_would_skip_a_suffix_in_capitals(tmp_path: Path) -> None:
    (path := tmp_path / "acl.HCL").write_text('acl { down_policy = "deny" }')
    arguments = (f"-config-file={path}",)
    async with agent_in_process(arguments=arguments, data_dir=tmp_path / "data") as agent:
        assert await findings_of(agent) == {"blocker suffix-case": f"{path}."}


@pytest.mark.usefixtures("install")
async def test_a_ttl_check_within_the_service_of_a_file_loses_its_state(tmp_path: Path) -> None:
    within, beside = ({"id": name, "name": name, "ttl": "1h"} for name in ("within", "beside"))
    async with client(tmp_path, service={"name": "db", "check": within}, check=beside) as agent:
        for name in ("within", "beside"):
            await agent.http.put(f"/v1/agent/check/pass/{name}")
        assert await findings_of(agent) == {"note check-states": "within."}


@pytest.mark.usefixtures("install")
async def test_a_check_whose_state_only_the_catalog_knows_loses_it(tmp_path: Path) -> None:
    async with client(tmp_path) as agent:
        await try_register(agent, "web", TCP="127.0.0.1:1", Interval="1h", FailuresBeforeCritical=9)
        await agent.http.put(PATH)
    (tmp_path / CANARY_FILE).unlink()  # as Consul does
    async with client(tmp_path) as agent:
        assert await findings_of(agent) == {"note check-states": "service:web."}


@pytest.mark.parametrize("config", [{}, {"use_streaming_backend": False}])
async def test_a_server_notes_a_consul_that_streams(
    tmp_path: Path, config: Any, install: Callable[[str], None]
) -> None:
    async with agent_in_process(
        arguments=("-server", "-bootstrap"), data_dir=tmp_path, config=config
    ) as agent:
        for version, streams in ("1.9", False), ("1.10", not config):
            install(version)
            assert ("note streaming" in await findings_of(agent)) == streams


@pytest.mark.parametrize("is_named", [True, False])
async def test_our_own_program_does_not_pass_for_consul(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_named: bool
) -> None:
    """In our image, `consul` on the path is a link to it."""
    (link := tmp_path / "consul").symlink_to(Path(sys.executable).with_name("registry"))
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("REGISTRY_CONSUL_PROGRAM", str(link) if is_named else "")
    async with client(tmp_path / "data") as agent:
        ((topic, text),) = (await findings_of(agent)).items()
    assert topic == "blocker program"
    assert ("is not Consul" if is_named else "data/consul-program") in text


async def test_a_server_withdraws_its_snapshot_before_it_takes_writes_again(tmp_path: Path) -> None:
    (tmp_path / "server_metadata.json").write_text('{"last_seen_unix": 1}')
    async with server(tmp_path) as agent:
        await agent.http.put(FREEZE + "frozen")
        assert (await agent.http.put(PATH + "?version=1.8")).status_code == 409
        await agent.http.put(FREEZE + "handed-over")
        (peer,) = (await agent.http.put(PATH + "?version=1.8")).json()["Servers"]
        assert peer["ID"] == agent.node.node_id
        assert not (tmp_path / "server_metadata.json").exists()
        assert (await agent.http.put(FREEZE + "none")).status_code == 409
        await agent.http.delete(PATH)
        assert (await agent.http.put(FREEZE + "none")).is_success
    assert (tmp_path / "raft/raft.db").is_dir()
    assert not paths(tmp_path, "raft/snapshots/*")


@pytest.mark.parametrize("has_run", [True, False])
async def test_renaming_raft_does_not_hide_consuls_writes(data_dir: Path, has_run: bool) -> None:
    async with server(data_dir) as agent:
        await agent.http.put(FREEZE + "handed-over")
        await agent.http.put(PATH + "?version=1.8")
    if has_run:
        (data_dir / CANARY_FILE).unlink()
        directory.take_back(data_dir)  # by a start that has waited to move
    (data_dir / "raft").rename(data_dir / "renamed")
    async with server(data_dir) as agent:
        for path in (FREEZE + "none", FREEZE + "frozen", PATH + "?version=1.8"):
            assert (await agent.http.put(path)).status_code == 409
        assert (await agent.http.get(PATH)).json()["Outdated"]
        await agent.http.delete(PATH)
        assert (await agent.http.put(FREEZE + "none")).is_success


async def test_consul_cannot_start_blank_in_the_directory_of_a_server(data_dir: Path) -> None:
    async with server(data_dir):
        assert (data_dir / "raft/raft.db").is_dir()


def test_the_log_of_a_stray_consul_is_set_aside(tmp_path: Path) -> None:
    raft.withdraw(directory_with(tmp_path, "raft/wal/1"))
    assert os.listdir(tmp_path / "raft") == ["raft.db"]
    assert paths(tmp_path, "replaced-*/wal/1")


def has_crashed(step: int, work: Any, data_dir: Path) -> bool:
    """Run `work`, and end it before this one of its changes to a directory."""
    steps = count()

    def crashing(function: Any) -> Any:
        def call(*arguments: Any, **options: Any) -> Any:
            if next(steps) == step:
                raise SystemExit
            return function(*arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch, suppress(SystemExit):
        for name in ("rename", "replace", "unlink", "mkdir", "rmdir"):
            patch.setattr(os, name, crashing(getattr(os, name)))
        patch.setattr(os, "fsync", lambda _: None)
        work(data_dir)
        return False
    return True


def directory_with(root: Path, *names: str) -> Path:
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()
    return root


def test_consul_is_fenced_at_each_step_that_sets_its_former_log_aside(tmp_path: Path) -> None:
    names = ("raft/raft.db", "raft/peers.json", "raft/snapshots/old", "registry/layout-5")
    for step in count():
        root = directory_with(tmp_path / str(step), *names)
        (root / "raft/peers.json").write_bytes(MOVED)
        if not has_crashed(step, raft.withdraw, root):
            break
        assert (root / "raft/peers.json").exists() or (root / "raft/raft.db").is_dir()
        raft.withdraw(root)
        assert os.listdir(root / "raft") == ["raft.db"]
        assert list(root.glob("replaced-*/snapshots/old"))
    assert step > 3


def test_a_crash_while_our_files_move_is_cured_by_the_next_start(tmp_path: Path) -> None:
    names = ("layout-5", "plugins/a", "serf/federated", "views")
    for step in count():
        root = directory_with(tmp_path / str(step), "handed-back", *names)
        if not has_crashed(step, directory.take_back, root):
            break
        assert own_directory(root) == root / "registry"
        if has_consul_run(root):
            directory.take_back(root)
        files = {each for each in root.rglob("*") if each.is_file()}
        assert files == {root / "registry" / name for name in (*names, "consul-has-run")}
    assert step > 3


def test_a_service_is_read_as_it_was_written() -> None:
    given = ServiceDefinition(
        name="web", tags=("a",), address="10.0.0.1", meta={"k": "v"}, weights=Weights(3, 2),
        locality=Locality("r", "z"), enable_tag_override=True, token="t", connect={"Native": True},
    )  # fmt: skip
    named = ServiceDefinition(name="n", ports=(ServicePort("a", 1, True),), weights=Weights())
    for service in map(complete_service, (given, named)):
        _, content = formats.service_file(LocalService(service, service, FROM_API), (1, 22))
        assert read_service_file(content, (), pytest.fail).service == service


def test_the_checksum_has_the_published_check_value() -> None:
    assert raft.crc64(io.BytesIO(b"123456789")).hex() == "995dc9bbdf1939fa"
